package casbackend

import (
	"io"
	"testing"
	"time"

	"github.com/locker/locker"
)

// strandTransfer makes a Transfer for an hour fail while its write is still in flight.
func (f fixture) strandTransfer(from locker.Lease) (to locker.Request, late putFunc) {
	f.link.nextPut = func(deliver putFunc) (Version, error) {
		late = deliver
		return "", io.EOF
	}
	to = request(from.Key)
	to.TTL = time.Hour
	_, err := f.b.Transfer(f.Context(), from, to)
	f.want(err, io.EOF)
	return to, late
}

func (f fixture) wantHolder(id string, remaining time.Duration) {
	f.Helper()
	held, err := f.rival.Inspect(f.Context(), "k")
	if err != nil || held.ID != id || held.Remaining != remaining {
		f.Fatalf("got %+v, %v; want %s for %v", held, err, id, remaining)
	}
}

func TestWithdrawalStopsATransferAndKeepsTheSender(t *testing.T) {
	run(t, func(f fixture) {
		from := f.acquire(f.rival, "k")
		to, late := f.strandTransfer(from)
		withdrawal := locker.Lease{Key: "k", ID: to.ID}
		for range 6 { // the outage outlasts senderLifetime
			f.link.nextPut = func(putFunc) (Version, error) { return "", io.EOF }
			f.want(f.b.Release(f.Context(), withdrawal), io.EOF)
			time.Sleep(senderLifetime / 2)
		}
		f.want(f.b.Release(f.Context(), withdrawal), nil)
		_, err := late()
		f.want(err, ErrConflict)
		f.wantHolder(from.ID, from.TTL-time.Since(from.Start))
		_, err = f.rival.Extend(f.Context(), from)
		f.want(err, nil)
		f.wantHolder(from.ID, from.TTL)
	})
}

func TestRepeatedTransferShortensOnlyALeaseThatNobodyHas(t *testing.T) {
	run(t, func(f fixture) {
		from := f.acquire(f.rival, "k")
		to, late := f.strandTransfer(from)
		_, err := late()
		f.want(err, nil)
		for _, to.TTL = range []time.Duration{time.Minute, time.Second} {
			_, err = f.b.Transfer(f.Context(), from, to)
			f.want(err, nil)
			f.wantHolder(to.ID, time.Minute)
		}
	})
}
