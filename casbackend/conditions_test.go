package casbackend

import (
	"context"
	"io"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
)

// overtaken is a Store whose next read is out of date when it returns.
type overtaken struct {
	Store
	meanwhile func()
}

func (s *overtaken) Get(ctx context.Context, key string) (Entry, error) {
	e, err := s.Store.Get(ctx, key)
	if meanwhile := s.meanwhile; meanwhile != nil {
		s.meanwhile = nil
		meanwhile()
	}
	return e, err
}

// takeOver gives the key "k" to the rival, whoever holds it.
func (f fixture) takeOver() locker.Lease {
	f.Helper()
	held, err := f.rival.Inspect(f.Context(), "k")
	f.want(err, nil)
	if held.Token != 0 {
		f.want(f.rival.Break(f.Context(), held), nil)
	}
	return f.acquire(f.rival, "k")
}

func try() locker.Request {
	req := request("k")
	req.NoWait = true
	return req
}

func errOf(_ locker.Lease, err error) error { return err }

// A rival takes the key between each call's read and its write.
func TestWriteNeedsTheVersionThatWasRead(t *testing.T) {
	for _, c := range []struct {
		name     string
		released bool // the lease, before the call
		call     func(fixture, locker.Lease) error
		want     error
	}{{
		name: "grant", released: true, want: locker.ErrHeld,
		call: func(f fixture, _ locker.Lease) error { return errOf(f.b.Acquire(f.Context(), try())) },
	}, {
		name: "renewal", want: locker.ErrLost,
		call: func(f fixture, l locker.Lease) error { return errOf(f.b.Extend(f.Context(), l)) },
	}, {
		name: "release", want: locker.ErrLost,
		call: func(f fixture, l locker.Lease) error { return f.b.Release(f.Context(), l) },
	}, {
		name: "break", want: locker.ErrLost,
		call: func(f fixture, l locker.Lease) error {
			return f.b.Break(f.Context(), locker.Holding{Key: l.Key, Token: l.Token})
		},
	}, {
		name: "transfer", want: locker.ErrLost,
		call: func(f fixture, l locker.Lease) error { return errOf(f.b.Transfer(f.Context(), l, try())) },
	}, {
		name: "withdrawal",
		call: func(f fixture, l locker.Lease) error {
			return f.b.Release(f.Context(), locker.Lease{Key: l.Key, ID: l.ID})
		},
	}, {
		name: "forget", released: true,
		call: func(f fixture, l locker.Lease) error { return f.b.Forget(f.Context(), l.Key) },
	}} {
		t.Run(c.name, func(t *testing.T) {
			run(t, func(f fixture) {
				store := &overtaken{Store: f.store}
				f.b = f.open(objectStore{Store: store, mem: f.store})
				lease := f.acquire(f.b, "k")
				if c.released {
					f.want(f.b.Release(f.Context(), lease), nil)
				}
				time.Sleep(time.Minute) // the clock passes the token
				lease.State = lease.State.(lastWrite).outdated()
				var next locker.Lease
				store.meanwhile = func() { next = f.takeOver() }
				err := c.call(f, lease)
				f.wantHolder(next.ID, next.TTL-time.Since(next.Start))
				f.want(err, c.want)
			})
		})
	}
}

// The former holder writes without a read, because its lease has not run out.
func TestFormerHolderCannotWrite(t *testing.T) {
	run(t, func(f fixture) {
		lease := f.acquire(f.b, "k")
		next := f.takeOver()
		f.want(errOf(f.b.Extend(f.Context(), lease)), locker.ErrLost)
		f.want(f.b.Release(f.Context(), lease), locker.ErrLost)
		f.wantHolder(next.ID, next.TTL)
	})
}

func TestRepeatedRequestKeepsOnlyAnUnexpiredLease(t *testing.T) {
	run(t, func(f fixture) {
		req := try()
		first, err := f.b.Acquire(f.Context(), req)
		f.want(err, nil)
		time.Sleep(time.Minute)
		repeated, err := f.b.Acquire(f.Context(), req)
		f.want(err, nil)
		f.wantHolder(req.ID, req.TTL)
		time.Sleep(req.TTL)
		afterExpiry, err := f.b.Acquire(f.Context(), req)
		f.want(err, nil)
		if repeated.Token != first.Token || afterExpiry.Token <= first.Token {
			f.Errorf("token %d, then %d for a repeat, and %d after the expiry", first.Token, repeated.Token, afterExpiry.Token)
		}
		f.want(errOf(f.b.Extend(f.Context(), first)), locker.ErrLost) // it has the same ID
	})
}

func TestExpiredLeaseIsNotRevived(t *testing.T) {
	run(t, func(f fixture) {
		for key, b := range map[string]*Backend{"Put": f.b, "Renew": f.rival} {
			lease := f.acquire(b, key)
			time.Sleep(lease.TTL)
			f.want(errOf(b.Extend(f.Context(), lease)), locker.ErrLost)
			f.want(errOf(b.Transfer(f.Context(), lease, request(key))), locker.ErrLost)
		}
	})
}

func TestRevocationDoesNotShortenTheLease(t *testing.T) {
	run(t, func(f fixture) {
		from, to := f.acquire(f.rival, "k"), try()
		from.State = backend.Revocation{}
		to.TTL = time.Second
		time.Sleep(time.Minute)
		f.want(errOf(f.b.Transfer(f.Context(), from, to)), nil)
		f.wantHolder(to.ID, from.TTL-time.Minute)
	})
}

func TestWithdrawalKeepsTokensIncreasing(t *testing.T) {
	run(t, func(f fixture) {
		f.link.nextPut = func(deliver putFunc) (Version, error) {
			_, _ = deliver()
			return "", io.EOF
		}
		req := try()
		f.want(errOf(f.b.Acquire(f.Context(), req)), io.EOF)
		granted := f.store.all()[0].Token
		f.want(f.b.Release(f.Context(), locker.Lease{Key: "k", ID: req.ID}), nil)
		if left := f.store.all()[0]; left.held() || left.Token <= granted {
			f.Errorf("the withdrawal of token %d has left %+v", granted, left.Record)
		}
	})
}

func TestCleanUpKeepsARecordForLongerThanAnAttempt(t *testing.T) {
	run(t, func(f fixture) {
		f.want(f.b.Release(f.Context(), f.acquire(f.b, "k")), nil)
		f.store.setSkew(attemptTimeout + time.Second)
		f.open(f.store) // deletes a batch
		if len(f.store.all()) == 0 {
			f.Error("the record was deleted about as soon as an attempt times out")
		}
	})
}

// retakenAfterScan is a Pruner whose scan is out of date when it returns.
type retakenAfterScan struct {
	objectStore
	retake func()
}

func (s retakenAfterScan) Expired(ctx context.Context, age time.Duration) ([]Entry, error) {
	defer s.retake()
	return s.objectStore.Expired(ctx, age)
}

func TestCleanUpSparesARetakenKey(t *testing.T) {
	run(t, func(f fixture) {
		f.acquire(f.b, "k")
		time.Sleep(time.Hour)
		var next locker.Lease
		f.open(retakenAfterScan{objectStore{Store: f.store, mem: f.store}, func() { next = f.takeOver() }})
		f.wantHolder(next.ID, next.TTL)
	})
}

func TestNoticesAndRecordsHaveReservedKeys(t *testing.T) {
	run(t, func(f fixture) {
		f.b.postNotice(f.Context(), "k", 1)
		_, err := f.b.ClaimRecord(f.Context(), "k", 1)
		f.want(err, nil)
		entries := f.store.all()
		if len(entries) != 2 {
			f.Fatalf("got %+v, want a notice and a record", entries)
		}
		for _, e := range entries {
			req := try()
			req.Key = e.Key
			f.want(errOf(f.b.Acquire(f.Context(), req)), errReserved)
		}
	})
}
