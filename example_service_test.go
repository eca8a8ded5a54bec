package locker_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"strconv"
	"time"

	"github.com/locker/locker"
)

func ExampleWithConnectWait() {
	ctx := context.Background()
	client, err := locker.Open(ctx, "mem://starting", locker.WithConnectWait(time.Minute))
	if err != nil {
		log.Fatal(err)
	}
	defer client.Shutdown(context.Background())
	fmt.Println(client.Ping(ctx))
	// Output: <nil>
}

func ExampleClient_Ping() {
	store, client := newExampleClient()
	defer client.Shutdown(context.Background())

	store.SetAvailable(false)
	err := client.Ping(context.Background())
	fmt.Println("outage:", errors.Is(err, locker.ErrUnavailable))
	store.SetAvailable(true)
	fmt.Println(client.Ping(context.Background()))
	// Output:
	// outage: true
	// <nil>
}

func ExampleClient_Do_handler() {
	store, client := newExampleClient()
	defer client.Shutdown(context.Background())
	shipOrder := func(context.Context, *locker.Lock, int) error { return nil }

	mux := http.NewServeMux()
	mux.HandleFunc("POST /orders/{id}", func(w http.ResponseWriter, r *http.Request) {
		id, err := strconv.Atoi(r.PathValue("id")) // "042" and "42" need the same key
		if err != nil {
			http.NotFound(w, r)
			return
		}
		ctx, cancel := context.WithTimeout(r.Context(), 2*time.Second)
		defer cancel()
		started := false
		err = client.Do(ctx, "order/"+strconv.Itoa(id), func(ctx context.Context, lock *locker.Lock) error {
			started = true
			return shipOrder(ctx, lock, id)
		}, locker.WithNoWait())
		switch {
		case err == nil:
			w.WriteHeader(http.StatusNoContent)
		case started: // whatever the error, the order may have shipped
			http.Error(w, "check the order before you retry", http.StatusInternalServerError)
		case errors.Is(err, locker.ErrHeld):
			http.Error(w, "the order is busy", http.StatusConflict)
		case errors.Is(err, locker.ErrUnavailable), errors.Is(err, locker.ErrClosed):
			http.Error(w, "try again later", http.StatusServiceUnavailable)
		case errors.Is(err, context.DeadlineExceeded):
			http.Error(w, "timed out", http.StatusGatewayTimeout)
		default:
			http.Error(w, "internal error", http.StatusInternalServerError)
		}
	})
	post := func(path string) int {
		w := httptest.NewRecorder()
		mux.ServeHTTP(w, httptest.NewRequestWithContext(context.Background(), http.MethodPost, path, nil))
		return w.Code
	}

	fmt.Println("free:", post("/orders/7"))
	lock, err := client.Acquire(context.Background(), "order/7")
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = lock.Release(context.Background()) }()
	fmt.Println("held:", post("/orders/7"), post("/orders/007"))
	store.SetAvailable(false)
	fmt.Println("outage:", post("/orders/8"))
	store.SetAvailable(true)

	shipOrder = func(ctx context.Context, _ *locker.Lock, _ int) error {
		expired, cancel := context.WithTimeout(ctx, 0)
		defer cancel()
		fmt.Println("Shutdown:", client.Shutdown(expired))
		<-ctx.Done()
		return context.Cause(ctx) // ErrClosed, which an HTTP client would return too
	}
	fmt.Println("closed during the work:", post("/orders/9"))
	fmt.Println("closed before the work:", post("/orders/10"))
	// Output:
	// free: 204
	// held: 409 409
	// outage: 503
	// Shutdown: context deadline exceeded
	// closed during the work: 500
	// closed before the work: 503
}

func ExampleClient_Shutdown() {
	_, client := newExampleClient()
	lock, err := client.Acquire(context.Background(), "report")
	if err != nil {
		log.Fatal(err)
	}
	go func() {
		fmt.Println("work finished")
		if err := lock.Release(context.Background()); err != nil {
			log.Print(err)
		}
	}()

	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	if err := client.Shutdown(ctx); err != nil {
		log.Print(err) // exit without calling Close
	}
	fmt.Println("shut down")
	// Output:
	// work finished
	// shut down
}

func ExampleWithMargin() {
	do(func(_ context.Context, lock *locker.Lock) error {
		fmt.Println("without a renewal, canceled in", time.Until(lock.Deadline()).Round(time.Minute))
		return nil
	}, locker.WithTTL(5*time.Minute), locker.WithMargin(time.Minute))
	// Output: without a renewal, canceled in 4m0s
}

func ExampleWithObserver() {
	_, client := newExampleClient(locker.WithObserver(func(_ context.Context, e locker.Event) {
		fmt.Println(e.Kind, e.Key, e.Err)
	}))
	defer client.Shutdown(context.Background())

	err := client.Do(context.Background(), "report", func(context.Context, *locker.Lock) error { return nil })
	fmt.Println(err)
	// Output:
	// acquire report <nil>
	// release report <nil>
	// <nil>
}

// Lead returns when the function resigns. A service that must always have a leader calls it in a loop.
func ExampleClient_Lead() {
	ctx := context.Background()
	store, client := newExampleClient()
	defer client.Shutdown(context.Background())
	runScheduler := func(ctx context.Context, token uint64) error {
		fmt.Println("leading with token", token)
		if token == 1 {
			store.Lose("scheduler", locker.ReasonExpired) // Lead campaigns again
		}
		return ctx.Err() // returning while the lock is held resigns, even with an error
	}

	err := client.Lead(ctx, "scheduler", func(ctx context.Context, lock *locker.Lock) error {
		return runScheduler(ctx, lock.Token()) // must return when ctx is canceled
	})
	fmt.Println(err)
	// Output:
	// leading with token 1
	// leading with token 2
	// <nil>
}

func ExampleClient_DoAll() {
	ctx := context.Background()
	_, client := newExampleClient()
	defer client.Shutdown(context.Background())

	from, to := "account/7", "account/3"
	err := client.DoAll(ctx, []string{from, to},
		func(_ context.Context, locks map[string]*locker.Lock) error {
			fmt.Println("transfer with tokens", locks[from].Token(), "and", locks[to].Token())
			return nil
		})
	fmt.Println(err)
	// Output:
	// transfer with tokens 2 and 1
	// <nil>
}

func ExampleWithPermits() {
	ctx := context.Background()
	_, client := newExampleClient()
	defer client.Shutdown(context.Background())

	for range 3 {
		lock, err := client.Acquire(ctx, "export", locker.WithPermits(2), locker.WithNoWait())
		if err != nil {
			fmt.Println(err)
			continue
		}
		defer func() { _ = lock.Release(ctx) }()
		fmt.Println("slot", lock.Slot(), "is", lock.Key())
	}
	// Unordered output:
	// slot 0 is export
	// slot 1 is export#slot1
	// locker: "export" is held by another
}

func ExampleClient_InspectPermits() {
	ctx := context.Background()
	_, client := newExampleClient()
	defer client.Shutdown(context.Background())

	lock, err := client.Acquire(ctx, "export", locker.WithPermits(10))
	if err != nil {
		fmt.Println(err)
		return
	}
	defer func() { _ = lock.Release(ctx) }()
	holders, err := client.InspectPermits(ctx, "export", 10)
	fmt.Println(len(holders), "of 10 permits are held", err)
	// Output: 1 of 10 permits are held <nil>
}

func ExampleWithShared() {
	ctx := context.Background()
	_, client := newExampleClient()
	defer client.Shutdown(context.Background())

	for range 2 {
		reader, err := client.Acquire(ctx, "catalog", locker.WithShared())
		if err != nil {
			fmt.Println(err)
			return
		}
		defer func() { _ = reader.Release(ctx) }()
		fmt.Println("shared:", reader.Shared())
	}
	_, err := client.Acquire(ctx, "catalog", locker.WithNoWait())
	fmt.Println("the writer must wait:", errors.Is(err, locker.ErrHeld))
	// Output:
	// shared: true
	// shared: true
	// the writer must wait: true
}

func ExampleCompensationTokens() {
	ctx := context.Background()
	store, client := newExampleClient()
	defer client.Shutdown(context.Background())

	transfer := func(context.Context, map[string]*locker.Lock) error {
		store.Expire("account/7")
		return nil
	}
	err := client.DoAll(ctx, []string{"account/3", "account/7"}, transfer,
		locker.WithCompensation(func(ctx context.Context, _ *locker.LostError) error {
			fmt.Println("undo the writes with", locker.CompensationTokens(ctx))
			return nil
		}))
	fmt.Println("lost:", errors.Is(err, locker.ErrLost))
	// Output:
	// undo the writes with map[account/3:1 account/7:2]
	// lost: true
}

func ExampleClient_Watch() {
	ctx := context.Background()
	_, client := newExampleClient()
	defer client.Shutdown(context.Background())

	lock, err := client.Acquire(ctx, "scheduler", locker.WithHolder("10.0.0.7:8080"))
	if err != nil {
		fmt.Println(err)
		return
	}
	defer func() { _ = lock.Release(ctx) }()
	for leader, err := range client.Watch(ctx, "scheduler", time.Second) {
		if err == nil && leader.Token != 0 {
			fmt.Println("forward requests to", leader.Holder)
			break
		}
	}
	// Output: forward requests to 10.0.0.7:8080
}

func ExampleClient_List() {
	ctx := context.Background()
	_, client := newExampleClient()
	defer client.Shutdown(context.Background())

	lock, err := client.Acquire(ctx, "report", locker.WithHolder("worker 1"))
	if err != nil {
		fmt.Println(err)
		return
	}
	defer func() { _ = lock.Release(ctx) }()
	for held, err := range client.List(ctx) {
		fmt.Println(held.Key, "is held by", held.Holder, err)
	}
	// Output: report is held by worker 1 <nil>
}

func ExampleClient_Break() {
	ctx := context.Background()
	_, client := newExampleClient()
	defer client.Shutdown(context.Background())

	lock, err := client.Acquire(ctx, "upload/9")
	if err != nil {
		fmt.Println(err)
		return
	}
	defer func() { _ = lock.Release(ctx) }()
	key, token := lock.Key(), lock.Token() // any process that knows these can free the lock
	fmt.Println(client.Break(ctx, key, token))
	fmt.Println("already free:", errors.Is(client.Break(ctx, key, token), locker.ErrLost))
	// Output:
	// <nil>
	// already free: true
}

func ExampleReviewer() {
	_, client := newExampleClient()
	defer client.Shutdown(context.Background())

	reviewer, ok := locker.As[locker.Reviewer](client.Locker())
	if !ok {
		fmt.Println("this backend has no server to review")
		return
	}
	findings, err := reviewer.Review(context.Background())
	if err != nil {
		log.Print(err)
	}
	for _, f := range findings {
		fmt.Printf("%v: %s: %s\n", f.Severity, f.Topic, f.Message)
	}
	// Output: this backend has no server to review
}
