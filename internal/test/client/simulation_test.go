package client_test

import (
	"context"
	"errors"
	"flag"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/membackend"
)

var simulations = flag.Uint64("simulations", 100, "how many runs TestSimulation makes, each with dice of its own")

// TestSimulation lets goroutines of several Clients work under one lock, in fake time, while their links lose, delay and refuse calls
// and answers at random. No two may ever trust the lock at the same time, tokens must grow, each loss must be compensated once and
// nothing else, and nothing may be left behind.
func TestSimulation(t *testing.T) {
	var done, lost int
	seeds := *simulations
	if !servertest.RunsLong(t) && !servertest.IsNamed() {
		seeds = min(seeds, 25)
	}
	for seed := range seeds {
		faketime.Test(t, func(t *testing.T) {
			s := &simulation{T: t, seed: seed, dice: rand.New(rand.NewPCG(seed, 0)), store: membackend.NewStore()} //nolint:gosec // The same seed throws the same dice.
			s.run()
			done, lost = done+s.done, lost+s.lost
		})
		if t.Failed() {
			t.Fatalf("seed %d failed", seed)
		}
	}
	if t.Logf("%d jobs were done under the lock, %d lost it", done, lost); done == 0 || lost == 0 {
		t.Error("this shows nothing")
	}
}

type simulation struct {
	*testing.T
	seed  uint64
	store *membackend.Store

	mu     sync.Mutex // of everything below
	dice   *rand.Rand
	calm   bool // no more faults
	locks  []*locker.Lock
	newest uint64 // token
	done   int    // jobs that kept the lock
	lost   int
}

const simulatedTTL = 3 * time.Second

func (s *simulation) run() {
	const clients, goroutines, jobs = 3, 3, 6
	all := make([]*locker.Client, clients)
	for i := range all {
		client, err := locker.New(&badLink{s.store.Locker(), s, i}, locker.WithTTL(simulatedTTL))
		if err != nil {
			s.Fatal(err)
		}
		all[i] = client
	}
	var work sync.WaitGroup
	for _, client := range all {
		for range goroutines {
			work.Go(func() {
				for range jobs {
					s.job(client)
				}
			})
		}
	}
	work.Wait()

	s.mu.Lock()
	s.calm = true
	s.mu.Unlock()
	time.Sleep(4 * simulatedTTL) // whatever is late has landed, and whatever cannot be withdrawn has expired
	if left := s.store.Holdings(); len(left) > 0 {
		s.Errorf("left behind: %+v", left)
	}
	for _, client := range all {
		if lock, err := client.Acquire(s.Context(), "key", locker.WithNoWait()); err != nil {
			s.Errorf("in the end the lock cannot be had: %v", err)
		} else if err := lock.Release(s.Context()); err != nil {
			s.Errorf("in the end the lock cannot be released: %v", err)
		}
		if err := client.Close(); err != nil {
			s.Error(err)
		}
	}
}

// job works under the lock once, or gives up waiting for it.
func (s *simulation) job(client *locker.Client) {
	long := s.upTo(2 * simulatedTTL)
	compensations := 0
	options := []locker.DoOption{locker.WithCompensation(func(context.Context, *locker.LostError) error {
		compensations++
		return nil
	})}
	ctx := s.Context()
	switch s.upTo(4) {
	case 0:
		options = append(options, locker.WithNoWait())
	case 1:
		options = append(options, locker.WithWait(long+1))
	case 2:
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, 2*long)
		defer cancel()
	}
	err := client.Do(ctx, "key", func(ctx context.Context, lock *locker.Lock) error {
		s.mu.Lock()
		if lock.Token() <= s.newest {
			s.Errorf("token %d was granted after %d", lock.Token(), s.newest)
		}
		s.newest = lock.Token()
		s.locks = append(s.locks, lock)
		s.mu.Unlock()
		for end := time.Now().Add(long); time.Now().Before(end) && ctx.Err() == nil; time.Sleep(97 * time.Millisecond) {
			s.look()
		}
		return nil
	}, options...)
	s.look()
	s.mu.Lock()
	defer s.mu.Unlock()
	switch lost := errors.Is(err, locker.ErrLost); {
	case lost && compensations != 1 || !lost && compensations != 0:
		s.Errorf("Do answered %v after %d compensations", err, compensations)
	case lost:
		s.lost++
	case err == nil:
		s.done++
	}
}

// look counts those who trust the lock.
func (s *simulation) look() {
	s.mu.Lock()
	defer s.mu.Unlock()
	var trusted []*locker.Lock
	for _, lock := range s.locks {
		if lock.Err() == nil {
			trusted = append(trusted, lock)
		}
	}
	if s.locks = trusted; len(trusted) > 1 {
		s.Errorf("the locks with the tokens %d and %d are trusted at the same time", trusted[0].Token(), trusted[1].Token())
	}
}

// upTo throws the dice.
func (s *simulation) upTo(most time.Duration) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return time.Duration(s.dice.Int64N(int64(most)))
}

// badLink is a Client's way to the server. In turn, for five seconds, it is down.
type badLink struct {
	*membackend.Backend
	*simulation
	client int
}

// carry takes one call there, and its answer back: either may be late or lost.
func (l *badLink) carry(ctx context.Context, act func()) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	there, back, roll := l.upTo(400*time.Millisecond), l.upTo(400*time.Millisecond), l.upTo(100)
	down := l.seed%4 != 0 && (time.Now().Unix()/5+int64(l.client))%3 == 0
	l.mu.Lock()
	calm := l.calm
	l.mu.Unlock()
	switch {
	case calm:
		there, back = 0, 0
	case roll < 4:
		return errors.New("refused")
	case down && roll < 50: // it never gets there
		return silence(ctx, 5*time.Second)
	case down:
		there = 7 * time.Second
	case roll < 14:
		there = l.upTo(5 * time.Second)
	case roll < 24: // it gets there, or will, but the answer is lost
		go func() { time.Sleep(there); act() }()
		return silence(ctx, l.upTo(time.Second))
	}
	answered := make(chan struct{})
	go func() { time.Sleep(there); act(); time.Sleep(back); close(answered) }()
	select {
	case <-answered:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// silence is no answer: the connection breaks in the end, if the caller has so much patience.
func silence(ctx context.Context, breaks time.Duration) error {
	select {
	case <-time.After(breaks):
		return errors.New("connection reset")
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Acquire goes on waiting at the server when its caller has given up, until it is withdrawn.
func (l *badLink) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	var lease locker.Lease
	var err error
	if lost := l.carry(ctx, func() { lease, err = l.Backend.Acquire(context.WithoutCancel(ctx), req) }); lost != nil {
		return locker.Lease{}, lost
	}
	return lease, err
}

func (l *badLink) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	start := time.Now()
	var fresh locker.Lease
	var err error
	if lost := l.carry(ctx, func() { fresh, err = l.Backend.Extend(context.WithoutCancel(ctx), lease) }); lost != nil {
		return locker.Lease{}, lost
	}
	fresh.Start = start
	return fresh, err
}

func (l *badLink) Release(ctx context.Context, lease locker.Lease) error {
	var err error
	if lost := l.carry(ctx, func() { err = l.Backend.Release(context.WithoutCancel(ctx), lease) }); lost != nil {
		return lost
	}
	return err
}
