package recipes_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/examples/recipes"
	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/membackend"
)

type (
	shipOrder       = func(context.Context, *locker.Lock, int) error
	newOrderHandler func(*locker.Client, locker.Option, shipOrder) http.HandlerFunc
)

// handlerWithRawKey looks right, but builds its key from the request's text. Do not copy it.
func handlerWithRawKey(client *locker.Client, wait locker.Option, ship shipOrder) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		id, _ := strconv.Atoi(r.PathValue("id"))
		err := client.Do(r.Context(), "order/"+r.PathValue("id"), func(ctx context.Context, lock *locker.Lock) error {
			return ship(ctx, lock, id)
		}, wait)
		if err != nil {
			w.WriteHeader(http.StatusConflict)
		}
	}
}

// post returns the status of the reply.
func post(ctx context.Context, handler http.HandlerFunc, id string) int {
	w, r := httptest.NewRecorder(), httptest.NewRequestWithContext(ctx, http.MethodPost, "/orders/", nil)
	r.SetPathValue("id", id)
	handler(w, r)
	return w.Code
}

func TestHandlerMeetsTwoSpellings(t *testing.T) {
	var orders atomic.Int32
	play := func(f fleet, newHandler newOrderHandler) (harm error) {
		ctx, id := f.t.Context(), orders.Add(1)
		second := newHandler(f.start().Client, locker.WithNoWait(), func(context.Context, *locker.Lock, int) error {
			harm = errTwoHolders
			return nil
		})
		shipped := false
		first := newHandler(f.start().Client, locker.WithNoWait(), func(context.Context, *locker.Lock, int) error {
			shipped = true
			for _, spelling := range []string{"%06d", "+%d"} {
				if status := post(ctx, second, fmt.Sprintf(spelling, id)); harm == nil && status != http.StatusConflict {
					f.t.Errorf("the order as %s got status %d, want %d", spelling, status, http.StatusConflict)
				}
			}
			return nil
		})
		if status := post(ctx, first, fmt.Sprint(id)); !shipped {
			f.t.Errorf("the order was not shipped: status %d", status)
		}
		return harm
	}
	playFaults(t, newOrderHandler(recipes.OrderHandler), []fault[newOrderHandler]{
		{name: "one order", play: play, obvious: handlerWithRawKey, harm: errTwoHolders},
	})
}

func TestHandlerRefusesAMalformedID(t *testing.T) {
	handler := recipes.OrderHandler(newClient(t, membackend.NewStore()), locker.WithNoWait(), nil)
	for _, id := range []string{"", "42 ", "4.2e1", "0x2a", strings.Repeat("9", 600)} {
		if status := post(t.Context(), handler, id); status != http.StatusNotFound {
			t.Errorf("%q got status %d, want %d", id, status, http.StatusNotFound)
		}
	}
}

// rush sends 30 requests a second to three hosts, for an order whose key can serve 10. It counts the requests
// of the last 8 s.
func rush(t *testing.T, wait locker.Option) (served, canceled int32) {
	t.Helper()
	const rate, work = 30, 100 * time.Millisecond
	var replies [600]atomic.Int32
	faketime.Test(t, func(t *testing.T) {
		store := membackend.NewStore()
		var hosts []http.HandlerFunc
		for range 3 {
			hosts = append(hosts, recipes.OrderHandler(newClient(t, store), wait, func(ctx context.Context, _ *locker.Lock, _ int) error {
				select {
				case <-time.After(work):
					return nil
				case <-ctx.Done():
					return ctx.Err()
				}
			}))
		}
		var requests sync.WaitGroup
		for i := range 12 * rate {
			requests.Go(func() {
				status := post(t.Context(), hosts[i%len(hosts)], "1")
				if i >= 4*rate {
					replies[status].Add(1)
				}
			})
			time.Sleep(time.Second / rate)
		}
		requests.Wait()
	})
	return replies[http.StatusNoContent].Load(), replies[http.StatusInternalServerError].Load()
}

func TestHandlerMeetsARush(t *testing.T) {
	if served, canceled := rush(t, locker.WithWait(time.Second)); served < 75 || canceled > 0 {
		t.Errorf("%d of a possible 80 were served, and %d were canceled during their work", served, canceled)
	}
	if served, canceled := rush(t, locker.WithWait(locker.NoLimit)); served >= canceled {
		t.Errorf("with only the deadline, %d were served and %d canceled, so the test cannot show that the limit works", served, canceled)
	}
}

func TestManualPrintsTheHandler(t *testing.T) {
	read := func(file string) string {
		text, err := os.ReadFile(file)
		must(t, err)
		return strings.ReplaceAll(string(text), "\t", "")
	}
	_, section, _ := strings.Cut(read("../../docs/services.md"), "## In a request handler\n\n```go")
	code, advice, _ := strings.Cut(section, "```")
	if code == "" || !strings.Contains(read("handler.go"), strings.Replace(code, "locker.WithNoWait()", "wait", 1)) {
		t.Errorf("handler.go lacks the printed code:%s", code)
	}
	if advice, _, _ = strings.Cut(advice, "\n## "); !strings.Contains(advice, "`WithWait(time.Second)`") {
		t.Errorf("the manual advises another wait than TestHandlerMeetsARush tries:%s", advice)
	}
}
