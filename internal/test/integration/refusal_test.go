package integration

import (
	"context"
	"testing"

	"github.com/locker/locker"
)

type refuser interface {
	locker.Locker
	locker.Refuser
}

// twoKeys is a wrapper that takes the requested key and then a second one, which is invalid.
// It leaves the first to the caller's withdrawal.
type twoKeys struct{ refuser }

func (w twoKeys) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	if lease, err := w.refuser.Acquire(ctx, req); err != nil {
		return lease, err
	}
	req.Key = ""
	return w.refuser.Acquire(ctx, req)
}

func TestWrappersGrantIsWithdrawnAfterARefusal(t *testing.T) {
	eachServer(t, func(f fixture) {
		backend, ok := f.client().Locker().(refuser)
		if !ok || !backend.RefusesFor(backend) {
			f.Fatal("the backend is not a Refuser")
		}
		c, err := locker.New(twoKeys{backend}, locker.WithTTL(2*timeout))
		f.want(err, nil)
		defer c.Close()
		_, err = c.Acquire(f.Context(), "k")
		f.want(err, locker.ErrRefused)
		f.acquire(f.client(), "k")
	})
}
