package locker_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"os"
	"slices"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/membackend"
)

// newExampleClient returns a Client on a new store in memory. Real programs call locker.Open.
func newExampleClient(opts ...locker.Option) (*membackend.Store, *locker.Client) {
	store := membackend.NewStore()
	client, err := locker.New(store.Locker(), opts...)
	if err != nil {
		log.Fatal(err)
	}
	return store, client
}

// buildReport stands for the work that a lock protects.
func buildReport(ctx context.Context, lock *locker.Lock) error {
	fmt.Println("building the report with token", lock.Token())
	return ctx.Err()
}

func Example() {
	ctx := context.Background()
	client, err := locker.Open(ctx, "mem://example") // redis://… in production
	if err != nil {
		log.Fatal(err)
	}
	defer client.Shutdown(context.Background())

	err = client.Do(ctx, "invoice/42", func(ctx context.Context, lock *locker.Lock) error {
		fmt.Println("charging under token", lock.Token())
		return ctx.Err() // ctx is canceled if the lock is lost
	}, locker.WithTTL(10*time.Second))
	fmt.Println(err)
	// Output:
	// charging under token 1
	// <nil>
}

func ExampleNew() {
	client, err := locker.New(membackend.New(), locker.WithTTL(time.Minute), locker.WithHolder("nightly job"))
	if err != nil {
		log.Fatal(err)
	}
	defer client.Shutdown(context.Background())

	_, err = locker.New(membackend.New(), locker.WithTTL(time.Second), locker.WithHeartbeat(time.Second))
	fmt.Println(err)
	// Output:
	// locker: open: a heartbeat every 1s is too slow for a TTL of 1s: use a third of the TTL
}

func ExampleOpen() {
	client, err := locker.Open(context.Background(), "mem://orders", locker.WithTTL(30*time.Second))
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(client.Shutdown(context.Background()))

	_, err = locker.Open(context.Background(), "mem://orders?ttl=30s")
	fmt.Println(err)
	// Output:
	// <nil>
	// locker: mem: open: unsupported URL parameter "ttl" (supported: none)
}

// A decorator leaves keys and leases alone, and says so by Unwrap.
type decorator struct{ locker.Locker }

func (d decorator) Unwrap() locker.Locker { return d.Locker }

// Use OpenLocker to wrap a backend before passing it to New.
func ExampleOpenLocker() {
	l, err := locker.OpenLocker(context.Background(), "mem://decorated", locker.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer l.Close()
	client, err := locker.New(decorator{l})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Shutdown(context.Background())
	fmt.Println(client.Locker().Capabilities().Backend)
	// Output: memory
}

func ExampleRegister() {
	locker.Register("example", func(_ context.Context, cfg locker.Config) (locker.Locker, error) {
		if cfg.URL.Host == "" {
			return nil, errors.New("missing host")
		}
		return membackend.New(), nil
	})
	_, err := locker.Open(context.Background(), "example://")
	fmt.Println(err)
	// Output: locker: example: open: missing host
}

func ExampleSchemes() {
	fmt.Println(slices.Contains(locker.Schemes(), "mem"))
	// Output: true
}

func ExampleClient_Do() {
	store, client := newExampleClient()
	defer client.Shutdown(context.Background())

	err := client.Do(context.Background(), "invoice/42", func(ctx context.Context, _ *locker.Lock) error {
		store.Expire("invoice/42") // as if an operator had revoked the lock
		<-ctx.Done()
		return context.Cause(ctx)
	})
	fmt.Println(errors.Is(err, locker.ErrLost))
	// Output: true
}

func ExampleClient_Acquire() {
	_, client := newExampleClient()
	defer client.Shutdown(context.Background())

	run := func(ctx context.Context) (err error) {
		lock, err := client.Acquire(ctx, "report")
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, lock.Release(ctx)) }()

		ctx, cancel := lock.Bind(ctx) // also canceled if the lock is lost
		defer cancel()
		return buildReport(ctx, lock)
	}
	fmt.Println(run(context.Background()))
	// Output:
	// building the report with token 1
	// <nil>
}

func ExampleClient_Inspect() {
	ctx := context.Background()
	_, client := newExampleClient(locker.WithHolder("nightly job"))
	defer client.Shutdown(context.Background())

	lock, err := client.Acquire(ctx, "report")
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = lock.Release(ctx) }()
	held, err := client.Inspect(ctx, "report")
	fmt.Println(held.Holder, held.Token == lock.Token(), err)
	// Output: nightly job true <nil>
}

// As finds a backend's optional interfaces.
func ExampleClient_Locker() {
	ctx := context.Background()
	_, client := newExampleClient()
	defer client.Shutdown(context.Background())
	for _, key := range []string{"a", "b"} {
		lock, err := client.Acquire(ctx, key)
		if err != nil {
			log.Fatal(err)
		}
		defer func() { _ = lock.Release(ctx) }()
	}
	if lister, ok := locker.As[locker.Lister](client.Locker()); ok {
		for held, err := range lister.List(ctx) {
			fmt.Println(held.Key, err)
		}
	}
	// Output:
	// a <nil>
	// b <nil>
}

func ExampleClient_Close() {
	_, client := newExampleClient()
	lock, err := client.Acquire(context.Background(), "k")
	if err != nil {
		log.Fatal(err)
	}
	go func() {
		<-lock.Done() // the work stops here
		_ = lock.Release(context.Background())
	}()
	fmt.Println(client.Close())
	fmt.Println(lock.Err())
	// Output:
	// <nil>
	// locker: lock "k" (token 1) lost: closed
}

func ExampleAs() {
	ctx := context.Background()
	store, client := newExampleClient()
	defer client.Shutdown(context.Background())
	lock, err := client.Acquire(ctx, "stuck")
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = lock.Release(ctx) }()

	operator := decorator{store.Locker()} // As looks through Unwrap
	if breaker, ok := locker.As[locker.Breaker](operator); ok {
		fmt.Println(breaker.Break(ctx, locker.Holding{Key: "stuck", Token: lock.Token()}))
	}
	<-lock.Done()
	fmt.Println(lock.Err())
	// Output:
	// <nil>
	// locker: lock "stuck" (token 1) lost: taken
}

// exampleLock acquires "k" in a new store.
func exampleLock(opts ...locker.Option) (*membackend.Store, *locker.Client, *locker.Lock) {
	store, client := newExampleClient(opts...)
	lock, err := client.Acquire(context.Background(), "k")
	if err != nil {
		log.Fatal(err)
	}
	return store, client, lock
}

func ExampleLock_Key() {
	_, client, lock := exampleLock()
	defer client.Shutdown(context.Background())
	defer func() { _ = lock.Release(context.Background()) }()
	fmt.Println(lock.Key())
	// Output: k
}

func ExampleLock_Token() {
	_, client, lock := exampleLock()
	defer client.Shutdown(context.Background())
	defer func() { _ = lock.Release(context.Background()) }()
	fmt.Printf("UPDATE account SET fence = %d WHERE id = 42 AND fence <= %[1]d RETURNING balance\n", lock.Token())
	// Output: UPDATE account SET fence = 1 WHERE id = 42 AND fence <= 1 RETURNING balance
}

func ExampleLock_Context() {
	store, client, lock := exampleLock()
	defer client.Shutdown(context.Background())
	defer func() { _ = lock.Release(context.Background()) }()
	store.Expire("k")
	ctx := lock.Context()
	<-ctx.Done()
	fmt.Println(context.Cause(ctx))
	// Output: locker: lock "k" (token 1) lost: taken
}

func ExampleLock_Bind() {
	_, client, lock := exampleLock()
	defer client.Shutdown(context.Background())
	defer func() { fmt.Println(lock.Release(context.Background())) }()
	request, cancel := context.WithCancelCause(context.Background())
	ctx, stop := lock.Bind(request)
	defer stop()
	cancel(errors.New("the client hung up"))
	<-ctx.Done()
	fmt.Println(context.Cause(ctx))
	// Output:
	// the client hung up
	// <nil>
}

func ExampleLock_Done() {
	_, client, lock := exampleLock(locker.WithTTL(50*time.Millisecond), locker.WithoutHeartbeat())
	defer client.Shutdown(context.Background())
	defer func() { _ = lock.Release(context.Background()) }()
	select {
	case <-lock.Done():
		fmt.Println("lost:", errors.Is(lock.Err(), locker.ErrLost))
	case <-time.After(time.Minute):
		fmt.Println("still held")
	}
	// Output: lost: true
}

// Err reads the clock, so call it before a write that must not happen late.
func ExampleLock_Err() {
	_, client, lock := exampleLock()
	defer client.Shutdown(context.Background())
	fmt.Println(lock.Err())
	fmt.Println(lock.Release(context.Background()))
	fmt.Println(lock.Err())
	// Output:
	// <nil>
	// <nil>
	// locker: lock released
}

func ExampleLock_Deadline() {
	before := time.Now()
	_, client, lock := exampleLock(locker.WithTTL(10 * time.Second))
	defer client.Shutdown(context.Background())
	defer func() { _ = lock.Release(context.Background()) }()
	valid := lock.Deadline().Sub(before) // the TTL minus a margin of 102 ms
	fmt.Println(valid.Round(time.Second/2), valid < 10*time.Second)
	// Output: 10s true
}

func ExampleLock_Extend() {
	ctx := context.Background()
	store, client, lock := exampleLock(locker.WithoutHeartbeat())
	defer client.Shutdown(context.Background())
	defer func() { _ = lock.Release(ctx) }()
	fmt.Println(lock.Extend(ctx))
	store.Expire("k")
	fmt.Println(errors.Is(lock.Extend(ctx), locker.ErrLost))
	// Output:
	// <nil>
	// true
}

func ExampleLock_Release() {
	ctx := context.Background()
	_, client, lock := exampleLock()
	defer client.Shutdown(context.Background())
	fmt.Println(lock.Release(ctx))
	fmt.Println(lock.Release(ctx)) // a second call returns the same result
	// Output:
	// <nil>
	// <nil>
}

func ExampleGuard_Do() {
	var balances locker.Guard
	write := func(token uint64) {
		err := balances.Do("account/7", token, func() error {
			fmt.Println("written under token", token)
			return nil
		})
		if errors.Is(err, locker.ErrStaleToken) {
			fmt.Println("refused:", err)
		}
	}
	write(3)
	write(4)
	write(3) // a late write by the previous holder
	// Output:
	// written under token 3
	// written under token 4
	// refused: locker: guard "account/7": stale fencing token
}

func ExampleRequest_Validate() {
	fmt.Println(locker.Request{Key: "k", ID: "1", TTL: time.Millisecond}.Validate())
	// Output: a TTL of 1ms is too short: the minimum is 10ms
}

func ExampleCapabilities() {
	caps := membackend.New().Capabilities()
	fmt.Println("freed early by:", caps.EarlyFree)
	fmt.Println("tokens survive:", caps.Fencing)
	// Output:
	// freed early by: none
	// tokens survive: nothing
}

func ExampleHeldError() {
	ctx := context.Background()
	store, client, lock := exampleLock(locker.WithHolder("nightly job"), locker.WithTTL(time.Minute))
	defer client.Shutdown(context.Background())
	defer func() { _ = lock.Release(ctx) }()
	other, err := locker.New(store.Locker())
	if err != nil {
		log.Fatal(err)
	}
	defer other.Shutdown(context.Background())
	_, err = other.Acquire(ctx, "k", locker.WithNoWait())
	if held, ok := errors.AsType[*locker.HeldError](err); ok {
		fmt.Println("held by", held.Holder, "for", held.Remaining.Round(time.Minute))
	}
	// Output: held by nightly job for 1m0s
}

func ExampleLostError() {
	err := error(&locker.LostError{Key: "k", Token: 7, Reason: locker.ReasonMaxHold})
	fmt.Println(errors.Is(err, locker.ErrLost), err)
	// Output: true locker: lock "k" (token 7) lost: max hold
}

func ExampleDoError() {
	store, client := newExampleClient()
	defer client.Shutdown(context.Background())
	err := client.Do(context.Background(), "k", func(context.Context, *locker.Lock) error {
		store.Expire("k")
		return errors.New("half done")
	})
	if failed, ok := errors.AsType[*locker.DoError](err); ok {
		fmt.Println(failed.Lost.Reason, "-", failed.Work)
	}
	// Output: taken - half done
}

func ExampleError() {
	err := error(&locker.Error{Op: "acquire", Key: "k", Backend: "redis", Err: errors.New("connection refused")})
	fmt.Println(err)
	// Output: locker: redis: acquire "k": connection refused
}

func ExampleWithLogger() {
	short := &slog.HandlerOptions{ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
		if a.Key == slog.TimeKey || a.Key == slog.MessageKey {
			return slog.Attr{}
		}
		return a
	}}
	_, client := newExampleClient(locker.WithLogger(slog.New(slog.NewTextHandler(os.Stdout, short))))
	defer client.Shutdown(context.Background())
	err := client.Do(context.Background(), "k", func(context.Context, *locker.Lock) error {
		return client.Locker().Close() // makes the release fail
	})
	fmt.Println(err)
	// Output:
	// level=WARN key=k token=1 error="locker: memory: release \"k\": closed"
	// <nil>
}
