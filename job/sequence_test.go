package job_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/job"
)

// tenure is one grant of the key, under which several calls run. Their records go through host.
type tenure struct {
	*site
	client *locker.Client
	lock   *locker.Lock
	late   []func() error // the writes that had no reply, and have not arrived
}

func newTenure(s *site) *tenure {
	s.host = newHost(s.t, s.store, "records")
	client, err := locker.New(s.store.Locker())
	servertest.Must(s.t, err)
	s.t.Cleanup(func() { client.Close() })
	lock, err := client.Acquire(s.t.Context(), key)
	servertest.Must(s.t, err)
	return &tenure{site: s, client: client, lock: lock}
}

func (n *tenure) call(j job.Job) error {
	j.Key, j.Records = key, n.host
	return j.DoLocked(n.t.Context(), n.client, n.lock)
}

func (n *tenure) handOver() {
	ticket, err := n.lock.Detach(n.t.Context(), time.Hour)
	servertest.Must(n.t, err)
	n.lock, err = n.client.Attach(n.t.Context(), ticket)
	servertest.Must(n.t, err)
}

// stallAfter lets some writes pass, and holds back all later ones.
func (n *tenure) stallAfter(writes int) {
	n.host.intercept = func(write func() error) error {
		if writes--; writes >= 0 {
			return write()
		}
		n.late = append(n.late, write)
		return errors.New("no reply")
	}
}

func (n *tenure) stored() string {
	rec, err := n.host.ReadRecord(n.t.Context(), key)
	servertest.Must(n.t, err)
	return string(rec.Value)
}

// deliverAfter does a write, and then delivers all late ones.
func (n *tenure) deliverAfter(write func() error) error {
	servertest.Must(n.t, write())
	want := n.stored()
	for _, late := range n.late {
		if err := late(); n.stored() != want {
			n.t.Fatalf("a late write returned %v, and replaced\n%swith\n%s", err, want, n.stored())
		}
	}
	return nil
}

// Two calls stall at each of their writes in turn. What they have sent arrives after every write of a third.
func TestLateWriteNeverReplacesALaterCalls(t *testing.T) {
	saveTwice := func(ctx context.Context, run *job.Run) error {
		commit := func(context.Context, string, ...any) (int64, error) { return 1, nil }
		return errors.Join(run.SaveTx(ctx, commit, []byte("a")), run.Save(ctx, []byte("b")), errWork)
	}
	earlierCalls := []job.Job{
		{Period: "2", Work: saveTwice},
		{Period: "2", Work: fail, Recover: saveTwice},
		{Period: "1", Work: fail, Recover: succeed}, // superseded, so it only recovers
	}
	const mostWrites = 5
	for name, handovers := range map[string][3]bool{
		"one lock": {}, "one handover": {2: true}, "one receiver": {0: true}, "pipeline": {true, true, true},
	} {
		t.Run(name, func(t *testing.T) {
			for _, earlier := range earlierCalls {
				for passing := range mostWrites {
					onSite(t, func(t *testing.T, s *site) {
						s.do(job.Job{Period: "2", Work: fail}, errWork)
						n := newTenure(s)
						n.stallAfter(passing)
						for _, handover := range handovers[:2] {
							if handover {
								n.handOver()
							}
							equal(t, "an earlier call has failed", n.call(earlier) != nil, true)
						}
						if handovers[2] {
							n.handOver()
						}
						n.host.intercept = n.deliverAfter
						last := job.Job{Period: "3", Work: succeed, Recover: succeed}
						servertest.Must(t, n.call(last))
						equal(t, "skipped", errors.Is(n.call(last), job.ErrSucceeded), true)
					})
				}
			}
		})
	}
}

func TestCallWithADetachedLockWritesNothing(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		receiver := newTenure(s)
		sender := *receiver
		receiver.handOver()
		servertest.Must(t, receiver.call(job.Job{Work: func(context.Context, *job.Run) error {
			before := receiver.stored()
			err := sender.call(job.Job{Work: succeed, Recover: succeed})
			equal(t, "released", errors.Is(err, locker.ErrReleased), true)
			equal(t, "the sender has changed the record", receiver.stored() != before, false)
			return nil
		}}))
	})
}

func TestOvertakenRunCannotSave(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		n := newTenure(s)
		servertest.WantStale(t, n.call(job.Job{Work: func(ctx context.Context, run *job.Run) error {
			servertest.Must(t, n.call(job.Job{Work: succeed}))
			return errors.Join(run.Save(ctx, nil), run.Save(ctx, nil))
		}}))
		equal(t, "outcome", s.status().Last.Outcome, job.Succeeded)
	})
}

func TestRoundTripsUnderOneToken(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		n := newTenure(s)
		run := func(what, period string, want error, accesses int32) {
			t.Helper()
			n.host.accesses.Store(0)
			equal(t, "expected result of "+what, errors.Is(n.call(job.Job{Period: period, Work: succeed}), want), true)
			equal(t, "accesses of "+what, n.host.accesses.Load(), accesses)
		}
		run("the first run", "1", nil, 3)
		n.host.intercept = func(func() error) error { return errWork }
		run("a failed start", "2", errWork, 2)
		n.host.intercept = nil
		run("its retry", "2", nil, 3)
		n.handOver()
		run("a receiver's skip", "2", job.ErrSucceeded, 1)
		run("a receiver's first run", "3", nil, 4)
		run("a receiver's second run", "4", nil, 3)
	})
}
