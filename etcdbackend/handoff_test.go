package etcdbackend_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend"
	"github.com/locker/locker/internal/hint"
	"github.com/locker/locker/internal/test/servertest"
)

// follower is a Backend with one waiter for the key "k". Its clock stands still, so a busy machine does
// not prevent a handoff.
type follower struct {
	*fixture
	b     *etcdbackend.Backend
	clock *manualClock

	onRead     atomic.Pointer[carrier]                 // carries the reads of the entries ahead
	onResponse atomic.Pointer[func(*pb.WatchResponse)] // may change a response with events
	reads      atomic.Int32                            // those that were answered

	entry *mvccpb.KeyValue // as it has joined
	lease locker.Lease     // set before done receives
	done  chan error
}

func newFollower(f *fixture, opts ...grpc.DialOption) *follower {
	w := &follower{fixture: f, done: make(chan error, 1)}
	var follows atomic.Bool
	var watches watchTap
	watches.send = func(_ context.Context, _ int32, req *pb.WatchRequest) error {
		if len(req.GetCreateRequest().GetRangeEnd()) > 0 {
			follows.Store(true)
		}
		return nil
	}
	watches.recv = func(_ int32, resp *pb.WatchResponse) {
		if resp.Created && follows.Load() {
			resp.Header.Revision = 1 // or the watch of its own entry would cause a check after a second
		}
		if change := w.onResponse.Load(); change != nil && len(resp.Events) > 0 {
			(*change)(resp)
		}
	}
	var on atomic.Bool
	w.b, w.clock = f.dialWithManualClock(append(opts, watches.on("Watch"), intercept(&on, w.carry))...)
	on.Store(true)
	return w
}

func (w *follower) carry(ctx context.Context, txn *pb.TxnRequest, send sender) (err error) {
	read := txn.Success[0].GetRequestRange()
	if read.GetMaxCreateRevision() == 0 {
		return send(ctx)
	}
	if read.Serializable {
		w.t.Error("one member alone may answer the follower's read")
	}
	if carry := w.onRead.Load(); carry != nil {
		err = (*carry)(ctx, send)
	} else {
		err = send(ctx)
	}
	if err == nil {
		w.reads.Add(1)
	}
	return err
}

// join starts the waiter, and returns when it is queued.
func (w *follower) join(ctx context.Context, req locker.Request) {
	w.t.Helper()
	before := w.lastEntry("k").CreateRevision
	go func() {
		var err error
		w.lease, err = w.b.Acquire(ctx, req)
		w.done <- err
	}()
	eventually(w.t, "the request is queued", func() bool { return w.lastEntry("k").CreateRevision > before })
	w.entry = w.lastEntry("k")
}

// follow starts the waiter, and returns when only events can tell it more.
func (w *follower) follow(ttl time.Duration) {
	w.t.Helper()
	w.join(w.t.Context(), requestFor("k", ttl))
	w.awaitReads(1)
}

func (w *follower) awaitReads(n int32) {
	w.t.Helper()
	eventually(w.t, "the waiter has read its queue", func() bool { return w.reads.Load() >= n })
}

func (w *follower) wantWaiting() {
	w.t.Helper()
	select {
	case err := <-w.done:
		w.t.Fatalf("the wait ended behind a holder: %v", err)
	case <-time.After(200 * time.Millisecond):
	}
}

// granted waits for the lock. It reports whether that came by a handoff, which does not rewrite the entry.
func (w *follower) granted() (handoff bool) {
	w.t.Helper()
	must(w.t, servertest.Receive(w.t, w.done))
	if w.lease.Token != uint64(w.entry.CreateRevision) {
		w.t.Errorf("the token is %d, want %d", w.lease.Token, w.entry.CreateRevision)
	}
	return w.lastEntry("k").Version == 1
}

func (w *follower) wantHandoff() {
	w.t.Helper()
	if !w.granted() {
		w.t.Error("the waiter has promoted itself")
	}
}

func (w *follower) wantAge(want time.Duration) {
	w.t.Helper()
	if age := w.clock.Now().Mono.Sub(w.lease.Start); age != want {
		w.t.Errorf("the lock counts from %v ago, want %v", age, want)
	}
}

func (w *follower) wantDropped() {
	w.t.Helper()
	err := servertest.Receive(w.t, w.done)
	if err == nil {
		w.t.Fatal("a waiter without an entry was granted")
	}
	wantPermanent(w.t, err, "lost its place in the queue")
}

func (f *fixture) remove(entry *mvccpb.KeyValue) {
	f.t.Helper()
	must(f.t, errOf(f.admin.Delete(f.t.Context(), string(entry.Key))))
}

// expire ends an entry's lease, as the server does after its process was killed.
func (f *fixture) expire(entry *mvccpb.KeyValue) {
	f.t.Helper()
	must(f.t, errOf(f.admin.Revoke(f.t.Context(), clientv3.LeaseID(entry.Lease))))
}

func TestHandoff(t *testing.T) {
	t.Parallel()
	for name, free := range map[string]func(*follower, *etcdbackend.Backend, locker.Lease){
		"release": func(w *follower, holder *etcdbackend.Backend, held locker.Lease) {
			must(w.t, holder.Release(w.t.Context(), held))
		},
		"break": func(w *follower, holder *etcdbackend.Backend, held locker.Lease) {
			must(w.t, holder.Break(w.t.Context(), locker.Holding{Key: "k", Token: held.Token}))
		},
		"withdrawal": func(w *follower, holder *etcdbackend.Backend, held locker.Lease) {
			withdraw(w.t, holder, locker.Request{Key: "k", ID: held.ID})
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newFollower(shared(t))
			holder := w.open()
			held := acquire(t, holder, try("k"))
			began := time.Now().Truncate(time.Millisecond)
			w.follow(time.Hour)
			w.clock.move(900 * time.Millisecond)
			free(w, holder, held)
			w.wantHandoff()
			w.wantAge(900 * time.Millisecond)
			h, err := holder.Inspect(t.Context(), "k")
			if err != nil || h.Token != w.lease.Token || h.Since.Before(began) {
				t.Errorf("Inspect returned %+v, %v for a wait that began at %v", h, err, began)
			}
			must(t, errOf(w.b.Extend(t.Context(), w.lease)))
			must(t, w.b.Release(t.Context(), w.lease))
		})
	}
}

// A move is the write of a relocation, of a transfer or of a revocation.
func TestMoveIsNoHandoff(t *testing.T) {
	t.Parallel()
	for name, move := range map[string]func(*electorate, locker.Lease){
		"relocation": func(e *electorate, held locker.Lease) {
			first, err := e.admin.Get(e.t.Context(), e.prefix+"k\x00", clientv3.WithFirstCreate()...)
			must(e.t, err)
			e.elect()
			e.extend(held)
			e.awaitEnd(first.Kvs[0].Lease)
		},
		"transfer": func(e *electorate, held locker.Lease) {
			must(e.t, errOf(e.open().Transfer(e.t.Context(), held, try("k"))))
		},
		"revocation": func(e *electorate, held locker.Lease) { e.revoke(held) },
	} {
		t.Run(name, func(t *testing.T) {
			e := newElectorate(t)
			held := acquire(t, e.b, try("k"))
			holder, w := e.lastEntry("k"), newFollower(e.fixture)
			w.follow(time.Hour)
			move(e, held)
			w.wantWaiting()
			w.remove(holder)
			w.granted()
		})
	}
}

func TestHandoffNeedsAllOlderEntriesToLeave(t *testing.T) {
	t.Parallel()
	w := newFollower(shared(t))
	others := w.open()
	broken, reading := acquire(t, others, reader(try("k"))), acquire(t, others, reader(try("k")))
	canceled := request("k")
	enqueue(t.Context(), t, others, canceled)
	killed := w.addEntry("1")
	w.follow(time.Hour)
	later := w.addEntry("2")

	must(t, others.Break(t.Context(), locker.Holding{Key: "k", Token: broken.Token}))
	withdraw(t, others, canceled)
	w.expire(killed)
	w.expire(later)
	w.wantWaiting()
	must(t, others.Release(t.Context(), reading))
	w.wantHandoff()
}

// addEntry queues a writer for "k" that no process attends to.
func (f *fixture) addEntry(name string) *mvccpb.KeyValue {
	f.t.Helper()
	lease, err := f.admin.Grant(f.t.Context(), int64(time.Hour.Seconds()))
	must(f.t, err)
	must(f.t, errOf(f.admin.Put(f.t.Context(), f.prefix+"k\x00"+name, "", clientv3.WithLease(lease.ID))))
	return f.lastEntry("k")
}

// The holder's lease has served an earlier lock, whose deletion a lagging member reports now.
func TestEarlierDeletionIsNoHandoff(t *testing.T) {
	t.Parallel()
	w := newFollower(shared(t))
	holder := w.addEntry("1")
	w.follow(time.Hour)
	w.onResponse.Store(new(func(resp *pb.WatchResponse) {
		w.onResponse.Store(nil)
		resp.Events[0].Kv = &mvccpb.KeyValue{Key: holder.Key, ModRevision: holder.CreateRevision - 1}
	}))
	w.remove(w.addEntry("2"))
	w.wantWaiting()
	w.remove(holder)
	w.granted()
}

func TestHandoffNeedsTheWaitersEntry(t *testing.T) {
	t.Parallel()
	t.Run("event", func(t *testing.T) {
		w := newFollower(shared(t))
		w.addEntry("1")
		w.follow(time.Hour)
		must(t, errOf(w.admin.Delete(t.Context(), w.prefix, clientv3.WithPrefix())))
		w.wantDropped()
	})
	t.Run("read", func(t *testing.T) {
		w := newFollower(shared(t))
		w.addEntry("1")
		read := stopNext(&w.onRead, beforeServer)
		w.join(t.Context(), request("k"))
		servertest.Receive(t, read.reached)
		w.expire(w.entry)
		close(read.open)
		w.wantDropped()
	})
	t.Run("compacted", func(t *testing.T) {
		w := newFollower(shared(t))
		holder := w.addEntry("1")
		w.follow(time.Hour)
		w.onResponse.Store(new(func(resp *pb.WatchResponse) {
			if string(resp.Events[0].Kv.Key) == string(w.entry.Key) {
				compacted(resp)
			}
		}))
		w.expire(w.entry)
		time.Sleep(500 * time.Millisecond) // so that a new watch can report the next deletion
		w.remove(holder)
		w.wantDropped()
	})
}

// compacted turns a response into the end of a watch whose events were compacted.
func compacted(resp *pb.WatchResponse) {
	resp.Events = nil
	resp.Canceled = true
	resp.CompactRevision = resp.Header.Revision
}

func TestFollowerMakesUpForLosses(t *testing.T) {
	t.Parallel()
	t.Run("event", func(t *testing.T) {
		w := newFollower(shared(t))
		holder := w.addEntry("1")
		w.follow(time.Hour)
		w.onResponse.Store(new(compacted))
		w.remove(holder)
		w.wantHandoff()
	})
	t.Run("reply", func(t *testing.T) {
		w := newFollower(shared(t))
		holder := w.addEntry("1")
		w.onRead.Store(new(carrier(func(ctx context.Context, send sender) error {
			w.onRead.Store(nil)
			_ = send(ctx)
			return errReplyLost
		})))
		w.follow(time.Hour)
		w.wantWaiting()
		w.remove(holder)
		w.wantHandoff()
	})
}

func TestCanceledFollowerPassesTheLockOn(t *testing.T) {
	t.Parallel()
	f := shared(t)
	holder, first, second, req := f.addEntry("1"), newFollower(f), newFollower(f), request("k")
	first.onResponse.Store(new(func(resp *pb.WatchResponse) { resp.Events = nil }))
	waiting, cancel := context.WithCancel(t.Context())
	defer cancel()
	first.join(waiting, req)
	first.awaitReads(1)
	second.follow(time.Hour)
	f.remove(holder)
	second.wantWaiting()
	cancel()
	wantIs(t, servertest.Receive(t, first.done), context.Canceled)
	withdraw(t, first.b, req)
	second.wantHandoff()
}

// The time passes between the server's deletion and the waiter's event.
func TestHandoffNeedsARecentLease(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ ttl, late, suspended time.Duration }{
		"late":      {ttl: time.Hour, late: time.Second},
		"suspended": {ttl: time.Hour, suspended: time.Second},
		"short-ttl": {ttl: 9 * time.Second, late: 900 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			w := newFollower(shared(t))
			holder := w.addEntry("1")
			w.follow(c.ttl)
			w.onResponse.Store(new(func(*pb.WatchResponse) {
				w.onResponse.Store(nil)
				w.clock.move(c.late)
				w.clock.slept.Add(int64(c.suspended))
			}))
			w.remove(holder)
			if w.granted() {
				t.Error("an aged lease was not renewed")
			}
		})
	}
}

func TestHandoffCountsFromAConfirmedKeepalive(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		deposed bool
		wantAge time.Duration
	}{
		"confirmed": {wantAge: 100 * time.Millisecond},
		"deposed":   {deposed: true, wantAge: 600 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			keepalives := keepaliveTap{recv: func(_ int32, resp *pb.LeaseKeepAliveResponse) {
				if c.deposed {
					resp.Header.RaftTerm--
				}
			}}
			w := newFollower(shared(t), keepalives.on("LeaseKeepAlive"))
			cycle(t, w.b, "other")
			w.clock.move(500 * time.Millisecond) // so that the lease needs a keepalive
			holder := w.addEntry("1")
			w.follow(time.Minute)
			w.clock.move(100 * time.Millisecond)
			w.remove(holder)
			w.wantHandoff()
			w.wantAge(c.wantAge)
		})
	}
}

func TestNoHandoffIfTheHoldCountsFromStart(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"unrenewed", "timed"} {
		t.Run(name, func(t *testing.T) {
			w, req := newFollower(shared(t)), request("k")
			req.NoExtend = name == "unrenewed"
			holder := w.addEntry("1")
			w.join(hint.With(t.Context(), func(c *hint.Call) { c.TimedHold = name == "timed" }), req)
			w.remove(holder)
			if w.granted() {
				t.Error("the lock counts from its join")
			}
		})
	}
}

func TestOnlyWritersNearTheFrontFollow(t *testing.T) {
	t.Parallel()
	for ahead, want := range map[int]bool{16: true, 17: false} {
		t.Run(fmt.Sprint(ahead), func(t *testing.T) {
			w := newFollower(shared(t))
			var entries []*mvccpb.KeyValue
			for i := range ahead {
				entries = append(entries, w.addEntry(fmt.Sprint(i)))
			}
			w.join(t.Context(), request("k"))
			if want {
				w.awaitReads(1)
			}
			for _, entry := range entries {
				w.expire(entry)
			}
			if handoff := w.granted(); handoff != want {
				t.Errorf("handoff is %v, want %v", handoff, want)
			}
		})
	}
}

// The waiter learns of the election from the event, from its read, or from another lock.
func TestNoHandoffAfterAnElection(t *testing.T) {
	t.Parallel()
	for _, source := range []string{"event", "read", "renewal"} {
		t.Run(source, func(t *testing.T) {
			e := newElectorate(t)
			e.watchesLag.Store(source != "event")
			other, holder := acquire(t, e.b, try("other")), e.addEntry("1")
			read, granted := stopNext(&e.onRead, afterServer), make(chan locker.Lease, 1)
			go func() {
				lease, _ := e.b.Acquire(t.Context(), request("k"))
				granted <- lease
			}()
			servertest.Receive(t, read.reached)
			if source != "read" {
				close(read.open)
				time.Sleep(50 * time.Millisecond) // so that the reply has the former term
			}
			e.elect()
			switch source {
			case "read":
				close(read.open)
			case "renewal":
				e.extend(other)
			}
			e.remove(holder)
			held := servertest.Receive(t, granted)
			e.resumeFormerLeader()
			if _, err := e.b.Extend(t.Context(), held); err != nil {
				t.Errorf("the former leader has revoked the lock: %v", err)
			}
		})
	}
}

// A restart is an election too, so the lock moves to a new lease.
func TestFollowerSurvivesARestart(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	w := newFollower(private(t))
	holder := w.addEntry("1")
	w.follow(time.Hour)
	must(t, w.server.Crash(t.Context()))
	w.wantWaiting()
	w.remove(holder)
	w.granted()
	if w.lastEntry("k").Lease == w.entry.Lease {
		t.Error("the lock has a lease from before the restart")
	}
}

func TestFollowerSurvivesAnElection(t *testing.T) {
	servertest.Long(t)
	cluster := servertest.EtcdThree(t)
	w := newFollower(newFixture(t, cluster.Members[0]))
	holder := w.addEntry("1")
	w.follow(time.Hour)
	must(t, cluster.MoveLeader(t.Context()))
	w.wantWaiting()
	w.remove(holder)
	w.granted()
	if w.lastEntry("k").Lease == w.entry.Lease {
		t.Error("the lock has a lease from before the election")
	}
}
