package routine

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/job"
)

// traffic is what several processes do with locks while their servers change. It fails the test if a key
// has two holders, a lock is lost, or a call fails outside of duringOutage.
type traffic struct {
	t       *testing.T
	clients []*locker.Client
	held    []*locker.Lock // from the start to the end
	stop    func()

	bursts    atomic.Int32
	savedRuns atomic.Int64 // the job's latest checkpoint that is known to be stored

	// calm is held for reading by each call that must succeed, so that an outage begins only after them.
	calm sync.RWMutex

	mu      sync.Mutex
	holders map[string][]*locker.Lock // the latest writer of each key, and the readers since
}

func startTraffic(t *testing.T, backends ...locker.Locker) *traffic {
	t.Helper()
	const heldByEach = 50
	tr := &traffic{t: t, holders: make(map[string][]*locker.Lock)}
	for _, b := range backends {
		client, err := locker.New(b)
		servertest.Must(t, err)
		t.Cleanup(func() { _ = client.Close() })
		tr.clients = append(tr.clients, client)
		for range heldByEach {
			lock, err := client.Acquire(t.Context(), "held/"+strconv.Itoa(len(tr.held)))
			servertest.Must(t, err)
			tr.held = append(tr.held, lock)
		}
	}

	running, cancel := context.WithCancel(t.Context())
	var loops sync.WaitGroup
	for i := range tr.clients {
		for _, step := range []func(client int) error{tr.read, tr.write, tr.handOver, tr.runJob} {
			loops.Go(func() {
				for sleep(running, 20*time.Millisecond) {
					tr.call(func() error { return step(i) })
				}
			})
		}
	}
	tr.stop = func() {
		cancel()
		loops.Wait()
	}
	t.Cleanup(tr.stop)
	return tr
}

// call reports the error of f, unless f began during an outage and failed for that reason.
func (tr *traffic) call(f func() error) {
	calm := tr.calm.TryRLock()
	if calm {
		defer tr.calm.RUnlock()
	}
	err := f()
	excused := !calm && errors.Is(err, locker.ErrUnavailable)
	testEnded := tr.t.Context().Err() != nil
	if err != nil && !excused && !testEnded {
		tr.t.Error(err)
	}
}

// duringOutage lets calls fail while outage runs.
func (tr *traffic) duringOutage(outage func()) {
	tr.calm.Lock()
	defer tr.calm.Unlock()
	outage()
}

// enter checks a new holder against the earlier ones of its key.
func (tr *traffic) enter(_ context.Context, lock *locker.Lock) error {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	key := lock.Key()
	for _, earlier := range tr.holders[key] {
		switch {
		case earlier.Shared() && lock.Shared():
		case earlier.Err() == nil:
			return fmt.Errorf("%q has two holders, with tokens %d and %d", key, earlier.Token(), lock.Token())
		case earlier.Token() >= lock.Token():
			return fmt.Errorf("%q got token %d after %d", key, lock.Token(), earlier.Token())
		}
	}
	if !lock.Shared() {
		delete(tr.holders, key)
	}
	tr.holders[key] = append(tr.holders[key], lock)
	return nil
}

func (tr *traffic) read(client int) error {
	return tr.clients[client].Do(tr.t.Context(), "document", tr.enter, locker.WithShared())
}

func (tr *traffic) write(client int) error {
	return tr.clients[client].Do(tr.t.Context(), "document", tr.enter)
}

// handOver passes a lock to the next client. Each has a new key, because a failure can leave one locked.
func (tr *traffic) handOver(client int) error {
	ctx := tr.t.Context()
	lock, err := tr.clients[client].Acquire(ctx, "handover/"+rand.Text())
	if err != nil {
		return err
	}
	ticket, err := lock.Detach(ctx, time.Minute)
	if err != nil {
		return err
	}
	return tr.clients[(client+1)%len(tr.clients)].DoAttached(ctx, ticket, func(ctx context.Context, attached *locker.Lock) error {
		if attached.Token() != lock.Token() {
			return fmt.Errorf("token %d was attached as %d", lock.Token(), attached.Token())
		}
		_, err := tr.clients[client].Acquire(ctx, lock.Key(), locker.WithNoWait())
		switch {
		case err == nil:
			return fmt.Errorf("%q has two holders after a handover", lock.Key())
		case errors.Is(err, locker.ErrHeld):
			return nil
		}
		return err
	})
}

// runJob counts the runs in the job's checkpoint.
func (tr *traffic) runJob(client int) error {
	return job.Job{Key: "job", KeepCheckpoint: true, Work: func(ctx context.Context, run *job.Run) error {
		if err := tr.enter(ctx, run.Lock); err != nil {
			return err
		}
		runs, _ := strconv.ParseInt(string(run.Resume), 10, 64) // 0 in the first run
		if saved := tr.savedRuns.Load(); runs < saved {
			return fmt.Errorf("the job resumes from %d, although %d was saved", runs, saved)
		}
		if err := run.Save(ctx, strconv.AppendInt(nil, runs+1, 10)); err != nil {
			return err
		}
		tr.savedRuns.Store(runs + 1)
		return nil
	}}.Do(tr.t.Context(), tr.clients[client])
}

// burst makes every client try the same new keys at once, and then release those that it got.
func (tr *traffic) burst() { tr.burstAnd(tr.wantWholeBurst) }

const burstKeys = 64

func (tr *traffic) wantWholeBurst(granted int) {
	if granted != burstKeys && tr.t.Context().Err() == nil {
		tr.t.Errorf("a burst on %d free keys got %d locks", burstKeys, granted)
	}
}

// burstAnd is like burst, and calls meanwhile before the releases.
func (tr *traffic) burstAnd(meanwhile func(granted int)) {
	ctx, burst := tr.t.Context(), tr.bursts.Add(1)
	var acquires, releases sync.WaitGroup
	var granted atomic.Int32
	release := make(chan struct{})
	defer releases.Wait()
	defer close(release)
	for _, client := range tr.clients {
		for i := range burstKeys {
			acquires.Add(1)
			releases.Go(func() {
				tr.call(func() error {
					lock, err := client.Acquire(ctx, fmt.Sprintf("burst/%d/%d", burst, i), locker.WithNoWait())
					if err == nil {
						granted.Add(1)
						err = tr.enter(ctx, lock)
					}
					acquires.Done()
					if errors.Is(err, locker.ErrHeld) {
						return nil
					}
					if err != nil {
						return err
					}
					<-release
					return lock.Release(ctx)
				})
			})
		}
	}
	acquires.Wait()
	meanwhile(int(granted.Load()))
}

// burstDuring makes one burst after the other while event runs.
func (tr *traffic) burstDuring(event func()) {
	running, cancel := context.WithCancel(tr.t.Context())
	var bursts sync.WaitGroup
	defer bursts.Wait()
	defer cancel()
	bursts.Go(func() {
		for sleep(running, 100*time.Millisecond) {
			tr.burst()
		}
	})
	event()
}

// renewHeld checks that the server still has the locks that were taken at the start.
func (tr *traffic) renewHeld() {
	var all sync.WaitGroup
	for _, lock := range tr.held {
		all.Go(func() { report(tr.t, lock.Extend(tr.t.Context())) })
	}
	all.Wait()
}
