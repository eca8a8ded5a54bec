package command

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"text/tabwriter"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/locker/locker"
)

const benchHelp = `Measures latency and throughput from this host, on keys under bench/:

  round trip    inspect a free key, which is the cheapest request
  uncontended   acquire and release a key that no other client wants
  contended     acquire and release one key from all clients at once
  handover      the handoff from one client's release to a waiter's grant
  held          extend one of 1,000 held locks

Examples:
  locker bench file:
  locker bench --duration 10s --clients 32 redis://db1:6379`

func benchCommand() *cli.Command {
	var b benchmark
	return &cli.Command{
		Name:        "bench",
		Usage:       "measure a server's lock latency and throughput",
		ArgsUsage:   "[URL]",
		Description: benchHelp,
		Flags: []cli.Flag{
			&durationFlag{
				Name: "duration", Destination: &b.duration, Value: 2 * time.Second,
				Usage: "how long to run each scenario",
			},
			&cli.IntFlag{
				Name: "clients", Destination: &b.clients, Value: 8,
				Usage: "use `N` clients in the contended scenario",
			},
		},
		Action: func(ctx context.Context, cmd *cli.Command) error {
			t, err := argumentTarget(cmd)
			switch {
			case err != nil:
				return err
			case b.duration < 10*time.Millisecond:
				return usagef("--duration %v: must be at least 10ms", b.duration)
			case b.clients < 1 || b.clients > 1000:
				return usagef("--clients %d: must be between 1 and 1000", b.clients)
			}
			b.target = t
			ctx, stop := untilSignal(ctx)
			defer stop()
			err = b.run(ctx)
			return cmp.Or(interruptedBy(ctx), err)
		},
	}
}

type benchmark struct {
	target
	duration time.Duration
	clients  int
	prefix   string
	used     map[string]bool // keys to clean up
}

// key names a lock of this run.
func (b *benchmark) key(name string) string {
	b.used[b.prefix+name] = true
	return b.prefix + name
}

// scenario repeats an operation and returns the time that each one took.
type scenario struct {
	name string
	run  func(b *benchmark, ctx context.Context) (took []time.Duration, err error)
}

func (b *benchmark) run(ctx context.Context) error {
	b.prefix, b.used = "bench/"+strings.ToLower(rand.Text()[:10])+"/", make(map[string]bool)
	table := tabwriter.NewWriter(os.Stdout, 0, 8, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(table, "\tp50\tp99\tper second\t")
	for _, s := range []scenario{
		{"round trip", (*benchmark).roundTrip},
		{"uncontended", (*benchmark).uncontended},
		{"contended", (*benchmark).contended},
		{"handover", (*benchmark).handoff},
		{"held", (*benchmark).held},
	} {
		took, err := s.run(b, ctx)
		err = errors.Join(err, b.forget(ctx))
		if err != nil {
			return fmt.Errorf("%s: %w", s.name, err)
		}
		if len(took) == 0 {
			return fmt.Errorf("%s: no operation finished in %v; increase --duration", s.name, b.duration)
		}
		perSecond := float64(len(took)) / b.duration.Seconds()
		slices.Sort(took)
		fmt.Fprintf(table, "%s\t%v\t%v\t%.0f\t\n", s.name, rounded(took[len(took)/2]), rounded(took[len(took)*99/100]), perSecond)
	}
	return table.Flush()
}

// forget deletes the server's records of the used keys.
func (b *benchmark) forget(ctx context.Context) error {
	if len(b.used) == 0 {
		return nil
	}
	ctx = context.WithoutCancel(ctx)
	l, err := b.open(ctx, nil)
	if err != nil {
		return err
	}
	defer l.Close()
	for key := range b.used {
		forgetting, cancel := context.WithTimeout(ctx, serverTimeout)
		err := forgetOnceFree(forgetting, l, key)
		cancel()
		if errors.Is(err, errKept) {
			return nil
		}
		if err != nil {
			return err
		}
	}
	clear(b.used)
	return nil
}

func rounded(d time.Duration) time.Duration { return d.Round(100 * time.Nanosecond) }

// measure calls f repeatedly for b.duration, and returns how long each call took.
func (b *benchmark) measure(ctx context.Context, f func() error) (took []time.Duration, err error) {
	over := time.Now().Add(b.duration)
	for began := time.Now(); began.Before(over) && ctx.Err() == nil; began = time.Now() {
		if err := f(); err != nil {
			return nil, err
		}
		took = append(took, time.Since(began))
	}
	return took, ctx.Err()
}

func pair(ctx context.Context, client *locker.Client, key string) error {
	lock, err := client.Acquire(ctx, key)
	if err != nil {
		return err
	}
	return lock.Release(ctx)
}

func (b *benchmark) roundTrip(ctx context.Context) ([]time.Duration, error) {
	client, err := locker.Open(ctx, b.url, locker.WithLogger(discardLog))
	if err != nil {
		return nil, err
	}
	defer client.Close()
	return b.measure(ctx, func() error { _, err := client.Inspect(ctx, b.prefix+"free"); return err })
}

func (b *benchmark) uncontended(ctx context.Context) ([]time.Duration, error) {
	client, err := locker.Open(ctx, b.url, locker.WithLogger(discardLog))
	if err != nil {
		return nil, err
	}
	defer client.Close()
	key := b.key("uncontended")
	return b.measure(ctx, func() error { return pair(ctx, client, key) })
}

func (b *benchmark) contended(ctx context.Context) (all []time.Duration, err error) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	key := b.key("contended")
	for range b.clients {
		client, openErr := locker.Open(ctx, b.url, locker.WithLogger(discardLog))
		if openErr != nil {
			err = openErr
			break
		}
		defer client.Close()
		wg.Go(func() {
			took, failure := b.measure(ctx, func() error { return pair(ctx, client, key) })
			mu.Lock()
			defer mu.Unlock()
			all, err = append(all, took...), errors.Join(err, failure)
		})
	}
	wg.Wait()
	return all, err
}

func (b *benchmark) handoff(ctx context.Context) (took []time.Duration, err error) {
	holder, err := locker.Open(ctx, b.url, locker.WithLogger(discardLog))
	if err != nil {
		return nil, err
	}
	defer holder.Close()
	next, err := locker.Open(ctx, b.url, locker.WithLogger(discardLog))
	if err != nil {
		return nil, err
	}
	defer next.Close()
	key := b.key("handoff")
	lock, err := holder.Acquire(ctx, key)
	over := time.Now().Add(b.duration)
	for err == nil && time.Now().Before(over) {
		type grant struct {
			lock *locker.Lock
			at   time.Time
			err  error
		}
		granted := make(chan grant, 1)
		go func() {
			l, err := next.Acquire(ctx, key)
			granted <- grant{l, time.Now(), err}
		}()
		b.untilWaiting(ctx, holder, key)
		released := time.Now()
		releaseErr := lock.Release(ctx)
		g := <-granted
		if err = errors.Join(releaseErr, g.err); err == nil {
			took = append(took, g.at.Sub(released))
			lock, holder, next = g.lock, next, holder
		}
	}
	if err == nil {
		err = lock.Release(ctx)
	}
	return took, err
}

// untilWaiting returns when key has a waiter, or after a moment if the backend does not count them.
func (b *benchmark) untilWaiting(ctx context.Context, client *locker.Client, key string) {
	ticker := time.NewTicker(time.Millisecond)
	defer ticker.Stop()
	for range 200 {
		h, err := client.Inspect(ctx, key)
		if err != nil || h.Waiters > 0 {
			return
		}
		<-ticker.C
		if h.Waiters < 0 {
			return
		}
	}
}

func (b *benchmark) held(ctx context.Context) ([]time.Duration, error) {
	const many = 1000
	client, err := locker.Open(ctx, b.url, locker.WithLogger(discardLog))
	if err != nil {
		return nil, err
	}
	defer client.Close()
	locks := make([]*locker.Lock, 0, many)
	for i := range many {
		lock, err := client.Acquire(ctx, b.key(fmt.Sprint("held/", i)), locker.WithTTL(time.Minute))
		if err != nil {
			return nil, err
		}
		// Close cancels each lock, and then waits for its release.
		context.AfterFunc(lock.Context(), func() { _ = lock.Release(ctx) })
		locks = append(locks, lock)
	}
	n := 0
	return b.measure(ctx, func() error {
		n++
		return locks[n%many].Extend(ctx)
	})
}
