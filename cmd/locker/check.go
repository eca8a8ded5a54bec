package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"sync"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
)

var checkCommand = &command{
	name:  "check",
	args:  "[URL]",
	short: "check that a lock server keeps its promises",
	long: `
Reviews the server's settings, if the backend supports that, and runs the conformance suite against
it: partitions, hangs, lost replies, late requests, and killed or paused holders. It prints a line
for each check, then says whether it found a safety violation and what it could not check. Checks
that would stop or restart the server are skipped. The exit code is 1 if a check fails or a setting
is unsafe.

It uses only keys that start with conformance/, and removes them. Records of released locks may
remain for two minutes. A run takes about 30 times the TTL, and up to 75 connections if locks are
tied to sessions. A slow network or a busy machine can cause liveness failures: set CI=true to
allow five times as much delay.`,
	lines: `
  locker check redis://db1:6379
  locker check --json file: | jq -c 'select(.outcome == "failed")'`,
	define: func(fs *flag.FlagSet) func(context.Context, []string) error {
		url := urlFlag(fs)
		ttl := fs.Duration("ttl", 2*time.Second, "the TTL of the locks: the shortest `DURATION` that the server keeps precisely")
		atOnce := fs.Int("at-once", 4, "the `NUMBER` of concurrent checks: 16 is faster, 1 needs the fewest connections")
		asJSON := fs.Bool("json", false, "print a line of JSON for each check, and one for the summary")
		return func(ctx context.Context, args []string) error {
			if err := oneURL(url, args); err != nil {
				return err
			}
			if *ttl < 500*time.Millisecond || *ttl > time.Minute {
				return usageError{fmt.Errorf("--ttl %v: give one between 500ms and 1m", *ttl)}
			}
			if *atOnce < 1 || *atOnce > 64 {
				return usageError{fmt.Errorf("--at-once %d: give one between 1 and 64", *atOnce)}
			}
			return check(ctx, urlOf(*url), *ttl, *atOnce, *asJSON)
		}
	},
}

// oneURL takes the URL from the arguments.
func oneURL(url *string, args []string) error {
	if len(args) > 1 || len(args) == 1 && *url != "" {
		return usageError{errors.New("give one URL, behind the flags")}
	}
	if len(args) == 1 {
		*url = args[0]
	}
	return nil
}

// serveURL makes this program a holder for check, on that server.
const serveURL = "LOCKER_CHECK_SERVE"

// opener opens Lockers whose traffic goes through the suite's network. A backend without connections is wrapped.
func opener(url string) func(context.Context, *conformance.Network) (locker.Locker, error) {
	return func(ctx context.Context, net *conformance.Network) (locker.Locker, error) {
		l, err := locker.OpenLocker(ctx, url, locker.Config{Dial: net.DialContext})
		if scheme := schemeOf(url); err == nil && (scheme == "file" || scheme == "mem") {
			l = net.Wrap(l)
		}
		return l, err
	}
}

func check(ctx context.Context, url string, ttl time.Duration, atOnce int, asJSON bool) error {
	ctx, stop := untilSignal(ctx)
	defer stop()
	operator, err := openAny(ctx, url)
	if err != nil {
		return err
	}
	defer operator.Close()
	seen := new(keys)
	h := conformance.Harness{TTL: ttl, AtOnce: atOnce, Open: func(ctx context.Context, net *conformance.Network) (locker.Locker, error) {
		l, err := opener(url)(ctx, net)
		if err != nil {
			return nil, err
		}
		return noting{l, seen}, nil
	}}
	if breaker, ok := locker.As[locker.Breaker](operator); ok {
		h.Expire = func(ctx context.Context, lease locker.Lease) error {
			return breaker.Break(ctx, locker.Holding{Key: lease.Key, Token: lease.Token})
		}
	}
	if self, err := os.Executable(); err == nil && schemeOf(url) != "mem" { // another process has another memory
		h.Process = func(ctx context.Context) *exec.Cmd {
			cmd := exec.CommandContext(ctx, self)
			cmd.Env = append(os.Environ(), serveURL+"="+url)
			return cmd
		}
	}
	p := &progress{out: os.Stdout, began: time.Now(), asJSON: asJSON, count: map[conformance.Outcome]int{}}
	p.review(ctx, operator)
	defer p.start()()
	failure := conformance.Check(ctx, h, func(r conformance.Result) {
		if ctx.Err() == nil { // a check that was cut short says nothing
			p.result(r)
		}
	})
	freeing, freed := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer freed()
	unfreed := seen.free(freeing, operator)
	if err := interruptedBy(ctx); err != nil {
		return err
	}
	if p.count[conformance.Passed]+p.count[conformance.Failed] == 0 && failure != nil {
		return failure // it did not even begin
	}
	if err := p.summary(operator.Capabilities()); err != nil {
		return err
	}
	if unfreed != nil {
		fmt.Fprintf(os.Stderr, "locker check: keys under conformance/ are left on the server: %v\n", unfreed)
	}
	if failure != nil || p.unsafe() || unfreed != nil {
		return exitError(exitNo)
	}
	return nil
}

// keys are those that the suite has asked for.
type keys struct{ asked sync.Map }

// noting is a Locker that notes them.
type noting struct {
	locker.Locker
	keys *keys
}

func (n noting) Unwrap() locker.Locker { return n.Locker }

func (n noting) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	n.keys.asked.Store(req.Key, nil)
	return n.Locker.Acquire(ctx, req)
}

// free takes away what the suite has left to expire: some of its locks last for a minute, and Redis knows released ones for
// days.
func (k *keys) free(ctx context.Context, operator locker.Locker) (err error) {
	breaker, ok := locker.As[locker.Breaker](operator)
	if !ok {
		return nil
	}
	k.asked.Range(func(key, _ any) bool {
		h, failure := inspect(ctx, operator, key.(string))
		if failure == nil { // also if the grant has expired: in a folder its file is left until somebody takes a step
			failure = breaker.Break(ctx, h)
		}
		if failure == nil || errors.Is(failure, locker.ErrLost) {
			failure = forget(ctx, operator, key.(string))
		}
		err = errors.Join(err, failure)
		return true
	})
	return err
}

// forget makes a server that remembers released locks forget one. Waiters that were killed count for some seconds.
func forget(ctx context.Context, operator locker.Locker, key string) error {
	server, ok := locker.As[interface {
		Forget(ctx context.Context, key string) error
	}](operator)
	if !ok {
		return nil
	}
	pause := time.NewTicker(100 * time.Millisecond)
	defer pause.Stop()
	for {
		err := server.Forget(ctx, key)
		if !errors.Is(err, locker.ErrHeld) {
			return err
		}
		select {
		case <-pause.C:
		case <-ctx.Done():
			return err
		}
	}
}
