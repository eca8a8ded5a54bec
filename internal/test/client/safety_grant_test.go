package client_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/locker/locker"
)

// amended delivers a call, and changes the lease that it returns.
func amended(change func(*locker.Lease)) fault {
	return func(_ context.Context, send func() (locker.Lease, error)) (locker.Lease, error) {
		lease, err := send()
		change(&lease)
		return lease, err
	}
}

// isClosed reports whether done is closed. Unlike Err, it does not make a lock read the clock.
func isClosed(done <-chan struct{}) bool {
	select {
	case <-done:
		return true
	default:
		return false
	}
}

// closesAt verifies that done is closed at the given moment, and not before.
func (s *spy) closesAt(done <-chan struct{}, moment time.Duration) {
	s.t.Helper()
	s.at(moment - 1)
	synctest.Wait()
	equal(s.t, "done before the deadline", isClosed(done), false)
	s.at(moment)
	synctest.Wait()
	equal(s.t, "done at the deadline", isClosed(done), true)
}

// eachGrant runs a test for Acquire and for Attach. Op names the call that obtain sends.
func eachGrant(t *testing.T, test func(t *testing.T, n *napping, op string, obtain func() (*locker.Lock, error))) {
	t.Helper()
	for _, op := range []string{"acquire", "transfer"} {
		t.Run(op, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				n := &napping{spy: newSpy(t)}
				c := newClient(t, nappingTransfers{n}, locker.WithoutHeartbeat())
				test(t, n, op, func() (*locker.Lock, error) {
					if op == "transfer" {
						return c.Attach(t.Context(), detach(t, acquire(t, n.rival()), time.Hour))
					}
					return c.Acquire(t.Context(), "k")
				})
			})
		})
	}
}

// nappingTransfers adds transfers to a napping spy.
type nappingTransfers struct{ *napping }

func (n nappingTransfers) Unwrap() locker.Locker { return transferring{n.spy} }

func TestTimerAloneEndsTheWork(t *testing.T) {
	for _, replyAfter := range seconds(0, 8) {
		bubble(t, func(t *testing.T) {
			s, c := setup(t, locker.WithoutHeartbeat())
			s.on("acquire", first(travels(0, replyAfter)))
			err := c.Do(t.Context(), "k", func(ctx context.Context, _ *locker.Lock) error {
				s.closesAt(ctx.Done(), validFor)
				return nil
			})
			matches(t, err, locker.ErrLost)
		})
	}
}

// pausingShards pauses the Client between a reply and its use, where it asks for the lease's shard.
type pausingShards struct {
	*spy
	pause time.Duration
}

func (p *pausingShards) Shard(locker.Lease) string {
	time.Sleep(p.pause)
	return ""
}

func TestPauseAfterAReplyDoesNotDelayTheTimer(t *testing.T) {
	const pause = validFor - time.Second
	t.Run("acquire", func(t *testing.T) {
		bubble(t, func(t *testing.T) {
			s := &pausingShards{spy: newSpy(t), pause: pause}
			l := acquire(t, newClient(t, s), locker.WithoutHeartbeat())
			s.closesAt(l.Done(), validFor)
		})
	})
	t.Run("extend", func(t *testing.T) {
		bubble(t, func(t *testing.T) {
			s := &pausingShards{spy: newSpy(t)}
			l := acquire(t, newClient(t, s), locker.WithoutHeartbeat())
			s.pause = pause
			equal(t, "Extend", l.Extend(t.Context()), nil)
			s.closesAt(l.Done(), validFor)
		})
	})
}

func TestDoubtfulGrantIsRefused(t *testing.T) {
	for name, arrange := range map[string]func(n *napping, op string){
		"late": func(n *napping, op string) { n.on(op, first(ignoresContext(0, validFor))) },
		"revoked": func(n *napping, op string) {
			n.on(op, first(amended(func(*locker.Lease) { n.store.Expire("k") })))
		},
		"unconfirmed": func(n *napping, op string) {
			n.on(op, first(n.nap))
			n.on("extend", always(refused))
		},
		"confirmed-late": func(n *napping, op string) {
			n.on(op, first(n.nap))
			n.on("extend", always(ignoresContext(0, validFor)))
		},
		"suspended-twice": func(n *napping, op string) {
			n.on(op, first(n.nap))
			n.on("extend", always(n.nap))
		},
	} {
		t.Run(name, func(t *testing.T) {
			eachGrant(t, func(t *testing.T, n *napping, op string, obtain func() (*locker.Lock, error)) {
				arrange(n, op)
				if _, err := obtain(); err == nil {
					t.Error("the caller got a lock")
				}
			})
		})
	}
}

func TestReportedLossEndsEveryGrant(t *testing.T) {
	eachGrant(t, func(t *testing.T, n *napping, _ string, obtain func() (*locker.Lock, error)) {
		l, err := obtain()
		if err != nil {
			t.Fatal(err)
		}
		n.store.Expire("k")
		synctest.Wait()
		equal(t, "done after the loss", isClosed(l.Done()), true)
	})
}

// A lease that shares a session's timer can start a moment before its request.
func TestSuspendCountsAgainstAnEarlyStart(t *testing.T) {
	bubble(t, func(t *testing.T) {
		n := &napping{spy: newSpy(t)}
		n.on("acquire", first(amended(func(lease *locker.Lease) { lease.Start = n.made })))
		n.at(time.Millisecond)
		l := acquire(t, newClient(t, n))
		n.suspend(ttl)
		isLost(t, l.Err(), l, locker.ReasonExpired)
	})
}

func TestAgedGrantIsRenewedForTheMargin(t *testing.T) {
	bubble(t, func(t *testing.T) {
		const margin, age = 3 * time.Second, 4 * time.Second
		s, c := setup(t, locker.WithMargin(margin), locker.WithoutHeartbeat())
		s.on("acquire", first(travels(0, age)))
		s.closesAt(acquire(t, c).Done(), age+ttl-margin)
	})
}

func TestGrantDuringCloseIsRefused(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t)
		s.on("acquire", first(ignoresContext(0, 2*time.Second)))
		time.AfterFunc(time.Second, func() { matches(t, c.Close(), nil) })
		l, err := c.Acquire(t.Context(), "k")
		matches(t, err, locker.ErrClosed)
		if err == nil {
			matches(t, l.Release(t.Context()), nil)
		}
	})
}

// A lock without a heartbeat leaves the local queue, so only the server keeps the second call out.
func TestCallsOfOneClientExcludeEachOther(t *testing.T) {
	bubble(t, func(t *testing.T) {
		_, c := setup(t, locker.WithoutHeartbeat())
		acquire(t, c)
		_, err := c.Acquire(t.Context(), "k", locker.WithNoWait())
		matches(t, err, locker.ErrHeld)
	})
}

func TestLocalWaiterAwaitsTheEndOfARevokedLock(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSpy(t)
		c := newClient(t, unnotified{s.store.Locker()})
		revoked := acquire(t, c)
		s.store.Expire("k")
		acquire(t, c)
		isLost(t, revoked.Err(), revoked, locker.ReasonTaken)
	})
}

func TestWokenWaitersStayWithinTheirSlots(t *testing.T) {
	bubble(t, func(t *testing.T) {
		const waiters = 64
		s, c := setup(t, locker.WithPermits(2))
		s.on("acquire", always(func(context.Context, func() (locker.Lease, error)) (locker.Lease, error) {
			time.Sleep(2 * time.Second)
			return locker.Lease{}, locker.ErrUnavailable
		}))
		var results []<-chan error
		for range waiters {
			results = append(results, background(func() error { return c.Do(t.Context(), "k", noWork) }))
		}
		for _, result := range results {
			isOutage(t, <-result)
		}
		for _, sent := range s.seen("acquire") {
			if key := sent.req.Key; key != "k" && key != "k#slot1" {
				t.Fatalf("a caller with two permits requested %s", key)
			}
		}
	})
}

func TestWaiterIsNotOfferedASlotBeyondItsPermits(t *testing.T) {
	bubble(t, func(t *testing.T) {
		_, c := setup(t, locker.WithWait(time.Minute))
		two, three := locker.WithPermits(2), locker.WithPermits(3)
		acquire(t, c, two)
		acquire(t, c, two)
		third := acquire(t, c, three)
		larger := background(func() error { return c.Do(t.Context(), "k", noWork, three) })
		smaller := background(func() error { return c.Do(t.Context(), "k", noWork, two) })
		matches(t, third.Release(t.Context()), nil)
		matches(t, <-larger, nil)
		equal(t, "a third holder of two permits", <-smaller == nil, false)
	})
}

func TestDoAllDoesNotStartWithALostLock(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t, locker.WithNoWait())
		s.on("acquire", first(delivered, amended(func(*locker.Lease) { s.store.Expire("a") })))
		if err := c.DoAll(t.Context(), []string{"a", "b"}, mustNotRun(t)); err == nil {
			t.Error("DoAll succeeded")
		}
	})
}

func TestLeadIgnoresPermits(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t, locker.WithPermits(2))
		acquire(t, s.rival())
		ctx, cancel := context.WithTimeout(t.Context(), ttl)
		defer cancel()
		equal(t, "a second leader", c.Lead(ctx, "k", noWork) == nil, false)
	})
}

// Waiting for a mutex stops a fake clock, so this test uses the real one. A slow machine cannot fail it.
func TestGuardHoldsBackANewerWrite(t *testing.T) {
	var guard locker.Guard
	newer := make(chan error, 1)
	var written atomic.Bool
	matches(t, guard.Do("k", 1, func() error {
		go func() {
			newer <- guard.Do("k", 2, func() error { written.Store(true); return errWork })
		}()
		time.Sleep(50 * time.Millisecond)
		equal(t, "overtaken by a newer write", written.Load(), false)
		return nil
	}), nil)
	matches(t, <-newer, errWork)
	matches(t, guard.Do("k", 1, func() error { return nil }), locker.ErrStaleToken)
}
