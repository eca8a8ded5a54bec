//go:build unix

// Command torture stress-tests a backend. Several worker processes compete for a few locks while a
// fault injector, the nemesis, pauses and kills workers, pauses, crashes and restarts servers, and
// partitions, stalls, delays and resets connections. It runs only on Linux, and checks that:
//
//   - At most one worker holds a valid lock on a key, except after a fault that the backend
//     declares in Capabilities.EarlyFree.
//   - A lock that is handed over stays held, and its ticket works once.
//   - A lost lock's context is canceled by its deadline.
//   - Tokens increase, and no update to a fenced resource is lost.
//   - Soon after the faults end, every worker and every key makes progress.
//   - No process, connection, goroutine or lock is leaked.
//   - Afterwards, without faults, a holder or a waiter explains every ErrHeld.
//
// Usage:
//
//	go run ./internal/test/torture [-url URL | -backend redis,etcd] [-time 20s] [-seed N]
//
// By default it starts private servers and tests the backends concurrently, except for kubernetes and
// postgres-table-busy. With -url it uses an existing server, and injects faults only into its own
// workers and their connections.
//
// Each run records a history, with one JSON event per line, next to the server logs. After a
// violation, torture prints the relevant events, the path of an HTML timeline, and a command that
// repeats the run. In a history, "told" marks when a worker learned of a loss, and "believed" when
// it stopped relying on a lock.
//
// The exit code is 1 for a violation, 64 for a usage error, 69 if a server is unavailable, and 130
// after SIGINT or SIGTERM.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/signal"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

// The exit codes match those of the locker command.
const (
	exitOK          = 0
	exitViolation   = 1
	exitUsage       = 64
	exitUnavailable = 69
	exitInterrupted = 130
)

func main() {
	if text, ok := os.LookupEnv(workerJob); ok {
		if err := work(text, os.Stdin, os.Stdout); err != nil {
			fmt.Fprintln(os.Stderr, "torture: worker:", err)
			os.Exit(exitUnavailable)
		}
		os.Exit(exitOK)
	}
	os.Exit(command(context.Background(), os.Args[1:], os.Stdout, os.Stderr))
}

// command runs the program and returns its exit code.
func command(ctx context.Context, args []string, out, errs io.Writer) int {
	var s settings
	flags := flag.NewFlagSet("torture", flag.ContinueOnError)
	flags.SetOutput(errs)
	url := flags.String("url", "", "test the existing server at this `URL`, without pausing or restarting it")
	names := flags.String("backend", "", "comma-separated `list` of backends to test on private servers (default "+backendNames(backends)+"; also kubernetes,postgres-table-busy)")
	flags.DurationVar(&s.Time, "time", 20*time.Second, "duration of the run")
	flags.Uint64Var(&s.Seed, "seed", 0, "random seed for the load and the faults (0 picks one); timing still varies between runs")
	flags.IntVar(&s.Processes, "processes", 5, "number of worker processes")
	flags.IntVar(&s.Keys, "keys", 3, "number of keys")
	flags.DurationVar(&s.TTL, "ttl", time.Second, "lock TTL, raised to the backend's minimum if necessary")
	flags.StringVar(&s.Broken, "broken", "", "inject a `bug` to see how it is reported: "+brokenNames())
	flags.StringVar(&s.Out, "out", "", "keep histories and server logs in this `directory` (default: only after a violation)")
	switch err := flags.Parse(args); {
	case errors.Is(err, flag.ErrHelp):
		return exitOK
	case err != nil:
		return exitUsage
	}
	starts, err := choose(flags.Args(), *url, *names, &s)
	if err != nil {
		fmt.Fprintln(errs, "torture:", err)
		return exitUsage
	}
	ctx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	defer stop()
	kept := s.Out
	if kept == "" {
		s.Out, err = os.MkdirTemp("", "locker-torture-")
	} else {
		err = os.MkdirAll(kept, 0o755)
	}
	if err != nil {
		fmt.Fprintln(errs, "torture:", err)
		return exitUnavailable
	}
	var mu sync.Mutex
	code := exitOK
	var all sync.WaitGroup
	for _, b := range starts {
		all.Go(func() {
			r, err := one(ctx, s, b)
			mu.Lock()
			defer mu.Unlock()
			if _, broken := errors.AsType[*violation](err); !broken && ctx.Err() != nil {
				return // interrupted, not failed
			}
			if own := report(out, errs, b.name, s, r, err); own == exitViolation || code == exitOK {
				code = own
			}
		})
	}
	all.Wait()
	if ctx.Err() != nil && code == exitOK {
		code = exitInterrupted
	}
	switch {
	case kept != "":
		fmt.Fprintln(out, "the histories are in", kept)
	case code != exitViolation:
		_ = os.RemoveAll(s.Out)
	}
	return code
}

// choose validates the flags and returns the targets to test.
func choose(args []string, url, names string, s *settings) (starts []starter, err error) {
	switch {
	case runtime.GOOS != "linux":
		return nil, errors.New("requires Linux: workers must share a clock that includes suspended time")
	case len(args) > 0:
		return nil, fmt.Errorf("unexpected argument %q", args[0])
	case url != "" && names != "":
		return nil, errors.New("use -url or -backend, not both")
	case s.Processes < 1 || s.Processes > 100:
		return nil, errors.New("-processes must be between 1 and 100")
	case s.Keys < 1 || s.Keys > 50*s.Processes:
		return nil, fmt.Errorf("-keys must be between 1 and %d (50 per process), so that all can be acquired between faults", 50*s.Processes)
	case s.TTL < 100*time.Millisecond || s.TTL > time.Minute:
		return nil, errors.New("-ttl must be between 100ms and 1m")
	case s.Broken != "" && broken[s.Broken] == nil:
		return nil, fmt.Errorf("unknown -broken value %s (supported: %s)", s.Broken, brokenNames())
	case strings.HasPrefix(url, "mem:"):
		return nil, errors.New("mem:// works only within one process: use file: or a server")
	}
	if s.Seed == 0 {
		s.Seed = 1 + uint64(rand.Uint32())
	}
	if url != "" {
		return []starter{{"url", func(context.Context, time.Duration) (*target, error) {
			return &target{url: url, given: true, stop: func() error { return nil }}, nil
		}}}, nil
	}
	for name := range strings.SplitSeq(cmp.Or(names, backendNames(backends)), ",") {
		i := slices.IndexFunc(allBackends, func(b starter) bool { return b.name == name })
		if i < 0 {
			return nil, fmt.Errorf("unknown backend %q (supported: %s)", name, backendNames(allBackends))
		}
		starts = append(starts, allBackends[i])
	}
	return starts, nil
}

// one starts a target, tests it, saves its logs and stops it.
func one(ctx context.Context, s settings, b starter) (*run, error) {
	t, err := b.start(ctx, s.TTL)
	if err != nil {
		return nil, err
	}
	t.name = b.name
	r, err := torture(ctx, s, t)
	return r, errors.Join(err, t.keepLogs(s.Out), t.stop())
}
