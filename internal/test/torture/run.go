//go:build unix

package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/internal/test/witness"
)

// settings holds the values of the flags.
type settings struct {
	Time, TTL       time.Duration
	Seed            uint64
	Processes, Keys int
	Broken          string
	Out             string // the directory for histories
}

// run is the state of a test of one target.
type run struct {
	settings
	target  *target
	keys    []string
	idle    int           // the servers' connections before any client started
	goodbye time.Duration // when the workers were told to stop
	epoch   time.Duration // the start of the run
	ttl     time.Duration // as granted
	bound   time.Duration // the time limit for progress after the faults end
	slowest time.Duration // the longest that progress took
	luck    *rand.Rand
	stderr  *os.File // of the workers
	faults  map[string]int
	heals   int
	end     context.CancelCauseFunc // ends the run with the first violation

	witnessed witness.Report // see refusals

	mu        sync.Mutex
	history   *history
	judge     *judge
	processes []*process // by worker number, which starts at 1
}

// slack returns the scheduling delay to allow for, as in the conformance suite.
func slack() time.Duration {
	if os.Getenv("CI") == "true" {
		return 500 * time.Millisecond
	}
	return 100 * time.Millisecond
}

// torture runs the workers and the nemesis against a target for s.Time. The error is a *violation,
// or says why the run could not continue.
func torture(ctx context.Context, s settings, t *target) (*run, error) {
	idle, err := t.connections()
	if err != nil {
		return nil, err
	}
	r := &run{idle: idle, settings: s, target: t, epoch: now(0), faults: make(map[string]int), luck: rand.New(rand.NewPCG(s.Seed, 0)), processes: make([]*process, s.Processes+1)}
	for i := range s.Keys {
		r.keys = append(r.keys, fmt.Sprint(r.keyPrefix(), i+1))
	}
	caps, err := t.wait(ctx, r.keys[0])
	if err != nil {
		return nil, err
	}
	r.ttl = max(s.TTL, caps.MinTTL)
	if g := caps.Granularity; g > 0 && r.ttl%g > 0 {
		r.ttl += g - r.ttl%g
	}
	r.bound = r.ttl + caps.Expiry + max(2*time.Second, caps.Fallback) + slack()
	if least := r.bound + 2*r.ttl; r.Time < least {
		return nil, fmt.Errorf("-time %v is too short for a TTL of %v: use at least %v", r.Time, r.ttl, least)
	}
	r.judge = newJudge(caps, r.ttl, len(t.members) > 1, t.keeps)
	if r.history, err = newHistory(filepath.Join(s.Out, t.name+".jsonl")); err != nil {
		return nil, err
	}
	if r.stderr, err = os.Create(filepath.Join(s.Out, t.name+".stderr")); err != nil {
		return nil, errors.Join(err, r.history.close())
	}
	defer r.stderr.Close()
	working, end := context.WithCancelCause(ctx)
	defer end(nil)
	r.end = end
	err = r.live(working)
	for _, p := range r.processes[1:] {
		if p != nil {
			r.kill(p)
		}
	}
	if v, ok := errors.AsType[*violation](context.Cause(working)); ok {
		err = v // any other error is a consequence
	}
	last := event{Kind: kindVerdict, Text: "ok"}
	if err != nil {
		last.Text = err.Error()
	}
	r.tell(last)
	return r, errors.Join(err, r.history.close())
}

// keyPrefix starts the keys that the workers compete for.
func (r *run) keyPrefix() string { return fmt.Sprintf("torture/%x/", uint64(r.epoch)) }

// live starts the workers, alternates between faults and recovery, and then checks for leaks and
// false refusals.
func (r *run) live(ctx context.Context) error {
	for worker := 1; worker <= r.Processes; worker++ {
		if err := r.start(worker, 1); err != nil {
			return err
		}
	}
	n := newNemesis(r)
	defer n.starting.Wait()
	for last := r.Time - r.bound; ; {
		if err := n.heal(); err != nil {
			return err
		}
		healed := now(r.epoch)
		if err := r.awaitProgress(ctx); err != nil {
			return err
		}
		if now(r.epoch) < last {
			if err := n.rage(ctx, last); err != nil {
				return err
			}
			continue
		}
		// By then the leases of killed workers have expired.
		if !pace.Sleep(ctx, max(r.Time, healed+r.bound)-now(r.epoch)) {
			return context.Cause(ctx)
		}
		break
	}
	if err := r.sayGoodbye(ctx); err != nil {
		return err
	}
	if err := r.leftovers(ctx); err != nil {
		return err
	}
	if r.target.covered != nil {
		if err := r.target.covered(ctx, r.keyPrefix()); err != nil {
			return err
		}
	}
	return r.refusals(ctx)
}

// awaitProgress waits until every key and every worker has had a grant since the faults ended.
func (r *run) awaitProgress(ctx context.Context) error {
	for {
		r.mu.Lock()
		since := r.judge.healed
		who, late, slowest := r.judge.waiting(r.keys, r.Processes, r.bound, now(r.epoch))
		r.mu.Unlock()
		switch {
		case late:
			return &violation{
				Kind: "progress", Key: who, From: since - r.ttl, To: now(r.epoch),
				Text: fmt.Sprintf("the faults ended at %s, but no lock was granted within %v for %s", seconds(since), r.bound, who),
			}
		case who == "":
			r.slowest = max(r.slowest, slowest)
			r.tell(event{Kind: kindProgress})
			return nil
		}
		if !pace.Sleep(ctx, 10*time.Millisecond) {
			return context.Cause(ctx)
		}
	}
}

// sayGoodbye stops all workers and checks their final reports.
func (r *run) sayGoodbye(ctx context.Context) error {
	r.goodbye = now(r.epoch)
	for _, p := range r.processes[1:] {
		p.order(order{Do: doStop})
	}
	timeout := time.NewTimer(15*time.Second + 10*slack() + 10*r.ttl + time.Duration(r.Processes*len(r.keys))*10*time.Millisecond)
	defer timeout.Stop()
	for _, p := range r.processes[1:] {
		select {
		case <-p.gone:
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-timeout.C:
			_ = p.signal(syscall.SIGQUIT) // dumps its stacks, and is reported as a crash
			<-p.gone
			return context.Cause(ctx)
		}
		if bye := p.bye; bye != nil && bye.Key != "" {
			kind, what := "progress", "cannot acquire"
			if bye.Token != 0 {
				kind, what = "renewal", "cannot renew"
			}
			return &violation{
				Kind: kind, Key: bye.Key, From: r.goodbye - 2*r.ttl, To: now(r.epoch),
				Text: fmt.Sprintf("no fault is active, but worker %d %s %s: %s", p.worker, what, bye.Key, bye.Text),
			}
		}
		if bye := p.bye; bye != nil && (bye.Left != 0 || bye.Text != "") {
			return r.leak("after Close, worker %d still has %d connections and these goroutines: %s", p.worker, bye.Left, bye.Text)
		}
	}
	return nil
}

func (r *run) leak(format string, args ...any) error {
	return &violation{Kind: "leak", From: r.goodbye - 2*r.ttl, To: now(r.epoch), Text: fmt.Sprintf(format, args...)}
}

// tell records an event at the current time.
func (r *run) tell(e event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	e.At = now(r.epoch)
	r.hear(e)
}

// hear checks and records an event. The caller holds r.mu.
func (r *run) hear(e event) order {
	answer, v := r.judge.hear(e)
	e.Refused = answer.Refused
	r.history.note(e)
	if v != nil {
		r.end(v)
	}
	return answer
}
