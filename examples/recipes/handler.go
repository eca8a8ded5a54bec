package recipes

import (
	"context"
	"errors"
	"net/http"
	"strconv"
	"time"

	"github.com/locker/locker"
)

// OrderHandler serves a pattern such as "POST /orders/{id}", and calls shipOrder under the order's lock.
//
// The wait option is [locker.WithNoWait] to refuse a busy order, or locker.WithWait(time.Second) to queue
// for it. A longer wait would leave the work too little of the request's two seconds.
func OrderHandler(client *locker.Client, wait locker.Option, shipOrder func(context.Context, *locker.Lock, int) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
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
		}, wait)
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
	}
}
