//go:build unix

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
	"github.com/locker/locker/internal/clock"
	"github.com/locker/locker/internal/pace"
)

// workerJob is the environment variable that makes this program a worker. Its value is a job in
// JSON.
const workerJob = "LOCKER_TORTURE_JOB"

// job is a worker's configuration.
type job struct {
	URL          string
	Worker, Life int
	Processes    int // the number of workers
	Seed         uint64
	Epoch        time.Duration // the start of the run
	Keys         []string
	TTL          time.Duration
	Broken       string // the name of a deliberately broken locker, or ""
	Bystanders   int    // the number of goroutines that run standBy
}

// order is a message to a worker: the name of a network fault, a change of phase, or the reply to a
// read or write of the registers.
type order struct {
	Do       string
	Up, Down time.Duration `json:",omitempty"` // of a delay
	Ask      int           `json:",omitempty"`
	Seen     versions      `json:",omitzero"`
	Refused  bool          `json:",omitempty"`
}

// The orders other than faults.
const (
	doAnswer = "answer"
	doHeal   = "heal" // ends the network faults
	doCalm   = "calm" // also ends long holds
	doChaos  = "chaos"
	doStop   = "stop"
)

// hands is how many locks a worker uses concurrently.
const hands = 2

// worker is a process that uses locks.
type worker struct {
	job
	net    *conformance.Network
	faults []string // the active network faults
	client *locker.Client
	locks  atomic.Int64

	mu      sync.Mutex
	out     *json.Encoder
	asks    int
	answers map[int]chan order
	calm    context.Context // canceled while there are no faults
	calmed  context.CancelFunc
	woke    time.Duration // when watch last woke up
	stalls  []stall       // the most recent ones
}

// stall is an interval of length by, ending at to, in which this process was not scheduled.
type stall struct{ to, by time.Duration }

// work is the main function of a worker. It returns when it is told to stop, and exits at once if
// the parent process is gone.
func work(text string, in io.Reader, out io.Writer) error {
	w := &worker{net: conformance.NewNetwork(), out: json.NewEncoder(out), answers: make(map[int]chan order)}
	w.calm, w.calmed = context.WithCancel(context.Background())
	if err := json.Unmarshal([]byte(text), &w.job); err != nil {
		return err
	}
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	go w.obey(in, stop)
	go w.watch()
	idle := runtime.NumGoroutine()
	l, err := open(ctx, w.URL, w.net)
	for err != nil && pace.Sleep(ctx, 50*time.Millisecond) { // the server may be down
		l, err = open(ctx, w.URL, w.net)
	}
	if err != nil {
		return err
	}
	w.client, err = locker.New(breakIt(w.Broken, l), locker.WithTTL(w.TTL), locker.WithReleaseTimeout(w.TTL),
		locker.WithHolder(fmt.Sprintf("torture worker %d.%d", w.Worker, w.Life)))
	if err != nil {
		return err
	}
	w.say(kindReady, event{})
	var work sync.WaitGroup
	for hand := range hands {
		luck := rand.New(rand.NewPCG(w.Seed, uint64(w.Worker)<<32|uint64(w.Life<<8|hand)))
		work.Go(func() {
			allHands := w.Processes * hands
			for i := ((w.Worker-1)*hands + hand) * len(w.Keys) / allHands; ctx.Err() == nil; i++ {
				w.use(ctx, luck, w.Keys[i%len(w.Keys)])
			}
		})
	}
	for range w.Bystanders {
		work.Go(func() { w.standBy(ctx) })
	}
	work.Wait()
	bye := w.takeEach()
	if err := errors.Join(w.client.Close(), l.Close()); err != nil {
		return fmt.Errorf("close: %w", err)
	}
	bye.Left = w.net.Stats().Open
	if err := w.net.Close(); err != nil {
		return err
	}
	for deadline := time.Now().Add(5 * time.Second); runtime.NumGoroutine() > idle && bye.Text == ""; pace.Sleep(context.Background(), time.Millisecond) {
		if time.Now().After(deadline) {
			stacks := make([]byte, 1<<16)
			bye.Text = string(stacks[:runtime.Stack(stacks, true)])
		}
	}
	w.say(kindBye, bye)
	return nil
}

// takeEach acquires every key once more, to find a client that is stuck on one key while it makes
// progress on others.
func (w *worker) takeEach() (bye event) {
	for _, key := range w.Keys {
		lock, err := w.client.Acquire(context.Background(), key, locker.WithWait(5*time.Second+5*w.TTL))
		if err == nil {
			err = lock.Release(context.Background())
		}
		if err != nil {
			return event{Key: key, Text: err.Error()}
		}
	}
	return w.keepOne()
}

// keepOne holds a private key for longer than its TTL, to check that renewal still works after the
// faults. It tries three times, because a busy machine can lose a lock.
func (w *worker) keepOne() (bye event) {
	key := fmt.Sprint(w.Keys[0], "/of worker ", w.Worker)
	for range 3 {
		lock, err := w.client.Acquire(context.Background(), key)
		if err != nil {
			return event{Key: key, Text: err.Error()}
		}
		pace.Sleep(lock.Context(), time.Until(lock.Deadline())+w.TTL/2)
		err = lock.Err()
		_ = lock.Release(context.Background()) // repeats the loss, if there was one
		if err == nil {
			return event{}
		}
		bye = event{Key: key, Token: lock.Token(), Text: err.Error()}
	}
	return bye
}

// obey executes the parent's orders.
func (w *worker) obey(in io.Reader, stop func()) {
	for orders := json.NewDecoder(in); ; {
		var o order
		if err := orders.Decode(&o); err != nil {
			os.Exit(1) // the parent is gone
		}
		switch o.Do {
		case doAnswer:
			w.mu.Lock()
			answer := w.answers[o.Ask]
			delete(w.answers, o.Ask)
			w.mu.Unlock()
			answer <- o
		case doStop:
			stop()
		case doHeal, doCalm, doChaos:
			w.net.Heal()
			for _, fault := range w.faults {
				w.say(kindFault, event{Text: endOf + fault})
			}
			w.faults = nil
			w.pace(o.Do)
		default:
			w.faults = append(w.faults, o.Do)
			w.say(kindFault, event{Text: o.Do}) // before it happens
			map[string]func(){
				"cut": func() { w.net.Cut() }, "hang": w.net.Hang, "delay": func() { w.net.Delay(o.Up, o.Down) }, "reset": w.net.Reset,
			}[o.Do]()
		}
	}
}

// pace switches between the phase with faults and long holds, and the calm phase, which ends them.
func (w *worker) pace(do string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if do == doCalm {
		w.calmed()
	} else if do == doChaos && w.calm.Err() != nil {
		w.calm, w.calmed = context.WithCancel(context.Background())
	}
}

// until returns a lock's deadline on the shared clock. A pause between reading the two clocks can
// only make it earlier.
func (w *worker) until(lock *locker.Lock) time.Duration {
	deadline, now := lock.Deadline(), clock.System().Now()
	return now.Boot - w.Epoch + deadline.Sub(now.Mono)
}

// say sends an event to the parent. If the event has no time, it gets the current one.
func (w *worker) say(kind string, e event) {
	if e.Kind, e.Worker, e.Life = kind, w.Worker, w.Life; e.At == 0 {
		e.At = now(w.Epoch)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.out.Encode(e) != nil {
		os.Exit(1) // the parent is gone
	}
}

// ask sends an event and waits for the reply.
func (w *worker) ask(kind string, e event) order {
	answer := make(chan order, 1)
	w.mu.Lock()
	w.asks++
	e.Ask = w.asks
	w.answers[e.Ask] = answer
	w.mu.Unlock()
	w.say(kind, e)
	return <-answer
}

// watch records when this process is not scheduled, so that the judge can allow for it.
func (w *worker) watch() {
	for {
		began := now(w.Epoch)
		w.mu.Lock()
		w.woke = began
		w.mu.Unlock()
		pace.Sleep(context.Background(), step)
		end := now(w.Epoch)
		if by := end - began - step; by > step {
			w.mu.Lock()
			w.stalls = append(w.stalls[max(len(w.stalls)-99, 0):], stall{end, by})
			w.mu.Unlock()
		}
	}
}

const step = 10 * time.Millisecond

// slow returns how long this process has been stalled since the given time.
func (w *worker) slow(since time.Duration) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	by := max(now(w.Epoch)-w.woke-step, 0)
	for _, s := range w.stalls {
		if s.to >= since {
			by += s.by
		}
	}
	return by
}

// told reports that the worker has learned of a loss.
func (w *worker) told(lock *locker.Lock, e event) {
	e.At = now(w.Epoch)
	e.Until = w.until(lock)
	e.Slow = w.slow(e.Until)
	w.say(kindTold, e)
}

// use acquires, holds and releases one lock, and reports each step. In the calm phase it takes key
// as a writer. During faults it picks the key and the mode at random.
func (w *worker) use(ctx context.Context, luck *rand.Rand, key string) {
	random := func(d time.Duration) time.Duration { return time.Duration(luck.Int64N(int64(d))) }
	think, wait, length := random(10*time.Millisecond), w.TTL/4+random(2*w.TTL), w.TTL+random(2*w.TTL)
	if luck.IntN(5) > 0 {
		length = random(5 * time.Millisecond)
	}
	careless := luck.IntN(8) == 0  // writes even if the lock is lost
	forgetful := luck.IntN(2) == 0 // does not poll the deadline, which would hide a missing cancellation
	handsOver := luck.IntN(6) == 0
	e := event{Key: key, Lock: int(w.locks.Add(1))}
	if chosen, reads := luck.IntN(len(w.Keys)), luck.IntN(2) == 0; !w.isCalm() {
		e.Key, e.Shared = w.Keys[chosen], reads && w.client.Locker().Capabilities().Shared
	}
	opts := []locker.Option{locker.WithWait(wait)}
	if e.Shared {
		opts = append(opts, locker.WithShared())
	}
	if !pace.Sleep(ctx, think) {
		return
	}
	asked := now(w.Epoch)
	lock, err := w.client.Acquire(ctx, e.Key, opts...)
	granted := now(w.Epoch)
	if err != nil {
		if e.Text = err.Error(); ctx.Err() == nil {
			w.say(kindFailed, e)
		}
		return
	}
	e.Token = lock.Token()
	begin := e
	begin.At, begin.Call, begin.Until = granted, asked, w.until(lock)
	w.say(kindAcquired, begin)
	write := e
	if !e.Shared { // a reader's token must not reach the guard
		write.Seen = w.ask(kindLook, e).Seen
	}
	if handsOver && !e.Shared {
		if lock = w.handOver(ctx, lock, e); lock == nil {
			return
		}
	}
	told := w.hold(ctx, lock, length, forgetful, e)

	end := e
	end.At = now(w.Epoch)
	lost := lock.Err()
	if lost != nil && !told {
		w.told(lock, e)
	}
	if !e.Shared && (lost == nil || careless) {
		w.ask(kindWrite, write)
		if lost == nil {
			end.At, lost = now(w.Epoch), lock.Err()
			end.Sure = lost == nil
		}
	}
	end.Until = w.until(lock)
	if lost != nil {
		end.At = min(end.At, end.Until) // the loss may have been noticed late
		end.Text = lost.Error()
	}
	w.say(kindBelieved, end)
	e.Text = "ok"
	if err := lock.Release(ctx); err != nil {
		e.Text = err.Error()
	}
	w.say(kindReleased, e)
}

func (w *worker) isCalm() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.calm.Err() != nil
}

// hold waits for length, or until the calm phase begins, and reports whether the lock was lost.
// Unless forgetful is set, it reports the deadline regularly, because the process may be killed.
func (w *worker) hold(ctx context.Context, lock *locker.Lock, length time.Duration, forgetful bool, e event) (told bool) {
	w.mu.Lock()
	calm := w.calm
	w.mu.Unlock()
	took := time.NewTimer(length)
	defer took.Stop()
	tick := time.NewTicker(w.TTL / 10)
	defer tick.Stop()
	if forgetful {
		tick.Stop()
	}
	for {
		select {
		case <-tick.C:
			e.Until = w.until(lock)
			w.say(kindRenewed, e)
			continue
		case <-lock.Done():
			w.told(lock, e)
			return true
		case <-took.C:
		case <-calm.Done():
		case <-ctx.Done():
		}
		return false
	}
}
