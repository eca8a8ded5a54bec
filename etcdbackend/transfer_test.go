package etcdbackend_test

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/etcdtest"
)

var errNoReply = errors.New("the test has kept the reply")

// interceptMoves is intercept for the transactions of a Transfer that write.
func interceptMoves(on *atomic.Bool, carry func(context.Context, sender) error) grpc.DialOption {
	return intercept(on, func(ctx context.Context, txn *pb.TxnRequest, send sender) error {
		if len(txn.Compare) == 0 {
			return send(ctx)
		}
		return carry(ctx, send)
	})
}

func TestRepeatedTransferHasTheLatestSettings(t *testing.T) {
	t.Parallel()
	for _, ttl := range []time.Duration{30 * time.Second, time.Minute, time.Hour} {
		f := shared(t)
		var deaf atomic.Bool
		operator := f.open()
		b := f.dial(interceptMoves(&deaf, func(ctx context.Context, send sender) error {
			return errors.Join(send(ctx), errNoReply)
		}))
		from, to := acquire(t, operator, try("k")), try("k")
		told := make(chan string, 2)
		to.Holder, to.Lost = "first", func(locker.Reason) { told <- "first" }
		deaf.Store(true)
		wantIs(t, errOf(b.Transfer(t.Context(), from, to)), errNoReply)
		deaf.Store(false)

		to.TTL, to.Holder, to.Lost = ttl, "latest", func(locker.Reason) { told <- "latest" }
		lease, err := b.Transfer(t.Context(), from, to)
		must(t, err)
		held, err := operator.Inspect(t.Context(), "k")
		must(t, err)
		if lease.TTL != ttl || lease.Holder != "latest" || held.Holder != "latest" || held.Remaining > ttl {
			t.Errorf("a repeat for %v returned %+v, and the server has %+v", ttl, lease, held)
		}
		must(t, operator.Break(t.Context(), held))
		if call := <-told; call != "latest" {
			t.Errorf("the loss was reported to the %s call", call)
		}
	}
}

// The move of a first call arrives between the read and the move of a second, which has another lease.
func TestLateMoveOfAnEarlierTransfer(t *testing.T) {
	t.Parallel()
	for name, want := range map[string]error{"succeeds": nil, "fails": errNoReply} {
		t.Run("the second call "+name, func(t *testing.T) {
			f := shared(t)
			var on atomic.Bool
			late := make(chan sender, 1)
			b := f.dial(interceptMoves(&on, func(ctx context.Context, send sender) error {
				if len(late) == 0 {
					late <- send
					return errNoReply
				}
				on.Store(false)
				if err := errors.Join((<-late)(ctx), want); err != nil {
					return err
				}
				return send(ctx)
			}))
			other := f.open()
			from, to := acquire(t, other, try("k")), try("k")
			on.Store(true)
			wantIs(t, errOf(b.Transfer(t.Context(), from, to)), errNoReply)
			to.TTL = time.Hour
			wantIs(t, errOf(b.Transfer(t.Context(), from, to)), want)
			withdraw(t, b, to)
			acquire(t, other, try("k"))
		})
	}
}

func TestHandoverAndReleaseOnSilentConnection(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	for _, call := range []string{"Attach", "Detach", "Release"} {
		t.Run(call, func(t *testing.T) {
			t.Parallel()
			first := conformance.NewNetwork()
			defer first.Close()
			var silent atomic.Bool
			b := etcdtest.Open(t, shared(t).url(), locker.Config{Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
				if silent.Load() {
					return new(net.Dialer).DialContext(ctx, network, addr)
				}
				return first.DialContext(ctx, network, addr)
			}})
			client, err := locker.New(b)
			must(t, err)
			defer client.Close()
			silenceBefore := func(next string) {
				if next == call {
					silent.Store(true)
					first.Cut()
				}
			}
			lock, err := client.Acquire(t.Context(), "k")
			must(t, err)
			silenceBefore("Detach")
			ticket, err := lock.Detach(t.Context(), time.Hour)
			must(t, err)
			silenceBefore("Attach")
			lock, err = client.Attach(t.Context(), ticket)
			must(t, err)
			silenceBefore("Release")
			must(t, lock.Release(t.Context()))
		})
	}
}

func TestStalledServerKeepsItsConnection(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	b, network := openFaulty(t, shared(t).url())
	lease := acquire(t, b, try("k"))
	before := network.Stats().Dials
	network.Hang()
	time.AfterFunc(3*time.Second, network.Heal)
	must(t, b.Release(t.Context(), lease))
	if dials := network.Stats().Dials - before; dials > 1 {
		t.Errorf("%d new connections, want only that of the probe", dials)
	}
}

func TestCloseKeepsTheKeyOfAnUnconfirmedTransfer(t *testing.T) {
	t.Parallel()
	f := shared(t)
	var deaf atomic.Bool
	b := f.dial(interceptMoves(&deaf, func(ctx context.Context, send sender) error {
		return errors.Join(send(ctx), errNoReply)
	}))
	other := f.open()
	from := acquire(t, other, try("k"))
	deaf.Store(true)
	wantIs(t, errOf(b.Transfer(t.Context(), from, try("k"))), errNoReply)
	must(t, b.Close())
	wantIs(t, errOf(other.Acquire(t.Context(), try("k"))), locker.ErrHeld)
}

func TestRepeatedTransferDoesNotShortenAReturnedLease(t *testing.T) {
	t.Parallel()
	f := shared(t)
	b := f.open()
	from, to := acquire(t, f.open(), try("k")), try("k")
	for _, to.TTL = range []time.Duration{time.Hour, time.Minute} {
		must(t, errOf(b.Transfer(t.Context(), from, to)))
	}
	if got := f.grantedTTL(f.lastEntry("k").Lease); got != time.Hour {
		t.Errorf("a repeat has shortened an hour to %v", got)
	}
}

// The entry is on the sender's lease, or on that of an earlier call, when a move is lost on its way.
func TestFailedMoveKeepsTheKey(t *testing.T) {
	t.Parallel()
	for name, movedBefore := range map[string]bool{"first": false, "repeat": true} {
		t.Run(name, func(t *testing.T) {
			f := shared(t)
			var on atomic.Bool
			b := f.dial(interceptMoves(&on, func(context.Context, sender) error { return errNoReply }))
			other := f.open()
			from, to := acquire(t, other, try("k")), try("k")
			if movedBefore {
				must(t, errOf(b.Transfer(t.Context(), from, to)))
			}
			on.Store(true)
			to.TTL = time.Hour
			for range 2 { // the second call already has its lease
				wantIs(t, errOf(b.Transfer(t.Context(), from, to)), errNoReply)
			}
			must(t, b.Close()) // waits for revocations
			wantIs(t, errOf(other.Acquire(t.Context(), try("k"))), locker.ErrHeld)
		})
	}
}

// The withdrawal can still revoke the lease at any moment.
func TestTransferAfterAnUnansweredWithdrawal(t *testing.T) {
	t.Parallel()
	f := shared(t)
	var on atomic.Bool
	b := f.dial(intercept(&on, func(context.Context, *pb.LeaseRevokeRequest, sender) error { return errNoReply }))
	from, to := acquire(t, f.open(), try("k")), try("k")
	must(t, errOf(b.Transfer(t.Context(), from, to)))
	on.Store(true)
	wantIs(t, b.Release(t.Context(), locker.Lease{Key: to.Key, ID: to.ID}), errNoReply)
	wantIs(t, errOf(b.Transfer(t.Context(), from, to)), locker.ErrLost)
}
