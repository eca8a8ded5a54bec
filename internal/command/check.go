package command

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
	backendutil "github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/pgschema"
)

const checkHelp = `First reviews the server's settings, such as eviction, persistence, replicas,
pooler and permissions. Then runs the conformance suite: partitions, hangs,
lost replies, late requests, and killed or paused holders. Checks that would
stop or restart the server are skipped. The exit code is 1 if a setting is
unsafe or a check fails. A check that finds needless load on the server
passes with a warning.

The suite uses only keys that start with conformance/, and removes them.
Records of released locks may remain for two minutes. With the default TTL, a
run takes a minute or two. On PostgreSQL and MySQL it leaves half of the
server's free connections alone, unless --at-once is raised. It then takes
longer, and skips the checks that need more. A slow network or a busy machine
can cause liveness failures: set CI=true to allow five times as much delay.
On Kubernetes and S3 the suite uses fewer keys.

Examples:
  locker check --review redis://db1:6379
  locker check --json file: | jq -c 'select(.outcome == "failed")'`

func checkCommand() *cli.Command {
	var h conformance.Harness
	return &cli.Command{
		Name:        "check",
		Usage:       "review a server's settings and test its guarantees",
		ArgsUsage:   "[URL]",
		Description: checkHelp,
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "review", Usage: "only review the settings"},
			&durationFlag{
				Name: "ttl", Destination: &h.TTL, Value: 2 * time.Second,
				Usage: "the TTL of the test locks",
			},
			&cli.IntFlag{
				Name: "at-once", Destination: &h.AtOnce, Value: defaultAtOnce,
				Usage: "run `N` checks at a time; fewer need fewer connections",
			},
			&durationFlag{
				Name: "soak", Destination: &h.Soak,
				Usage: "watch leases and keys for this long, to find a server that drops old ones",
			},
			&cli.BoolFlag{Name: "json", Usage: "print a line of JSON for each check, and one for the summary"},
		},
		Action: func(ctx context.Context, cmd *cli.Command) error {
			t, err := argumentTarget(cmd)
			switch {
			case err != nil:
				return err
			case h.TTL < 500*time.Millisecond || h.TTL > time.Minute:
				return usagef("--ttl %v: must be between 500ms and 1m", h.TTL)
			case h.AtOnce < 1 || h.AtOnce > 64:
				return usagef("--at-once %d: must be between 1 and 64", h.AtOnce)
			case h.Soak < 0 || h.Soak > 7*day:
				return usagef("--soak %v: must be between 0 and 7d", h.Soak)
			}
			r := &report{out: os.Stdout, began: time.Now(), asJSON: cmd.Bool("json")}
			if cmd.Bool("review") {
				return reviewOnly(ctx, t, r)
			}
			return check(ctx, t, h, r)
		},
	}
}

func reviewOnly(ctx context.Context, t target, r *report) error {
	l, err := t.withoutDDL().open(ctx, nil)
	if backendutil.NeedsSetup(err) && !pgschema.Denied(err) && !t.parsed.Query().Has("ddl") {
		return fmt.Errorf("a review creates nothing, so in a new database take a first lock as the application's role, "+
			"or add ddl=true to the URL: %w", err)
	}
	if err != nil {
		return err
	}
	defer l.Close()
	if err := r.review(ctx, l); err != nil {
		return err
	}
	if err := r.reviewSummary(); err != nil || !r.unsafe() {
		return err
	}
	return exitError(exitNo)
}

func check(ctx context.Context, t target, h conformance.Harness, r *report) error {
	ctx, stop := untilSignal(ctx)
	defer stop()
	admin, err := t.open(ctx, nil)
	if err != nil {
		return err
	}
	defer admin.Close()
	reviewCtx := ctx
	if h.AtOnce <= defaultAtOnce {
		t, reviewCtx = t.withSmallPool(), limitingConns(ctx, &h)
	}
	_ = r.review(reviewCtx, admin) // a failure is reported as a finding

	used := new(usedKeys)
	finished, stopRemoving := used.removeAsChecksEnd(ctx, admin)
	stopProgress := r.showProgress()
	failure := conformance.Check(ctx, harness(h, t, admin, used), func(result conformance.Result) {
		if ctx.Err() == nil { // an interrupted check proves nothing
			r.add(result)
		}
		if ctx.Err() == nil && t.isCostly() {
			finished(result.Row)
		}
	})
	stopRemoving()
	cleanupErr := used.remove(ctx, admin, "")
	stopProgress()
	if err := interruptedBy(ctx); err != nil {
		return err
	}
	if r.count(conformance.Passed)+r.count(conformance.Failed) == 0 && failure != nil {
		return failure // the suite did not start
	}
	if err := r.summary(admin.Capabilities()); err != nil {
		return err
	}
	if cleanupErr != nil {
		printMessage("cannot remove the keys under conformance/: %v", cleanupErr)
	}
	cleanupFailed := cleanupErr != nil && !errors.Is(cleanupErr, errKept)
	if failure != nil || cleanupFailed || r.unsafe() {
		return exitError(exitNo)
	}
	return nil
}

// harness adds to h everything that is possible without control of the server.
func harness(h conformance.Harness, t target, admin locker.Locker, used *usedKeys) conformance.Harness {
	h.Frugal = t.isCostly()
	h.Open = func(ctx context.Context, net *conformance.Network) (locker.Locker, error) {
		l, err := t.openThrough(ctx, net)
		if err != nil {
			return nil, err
		}
		return keyRecorder{l, used}, nil
	}
	if breaker, ok := locker.As[locker.Breaker](admin); ok {
		h.Expire = func(ctx context.Context, lease locker.Lease) error {
			return breaker.Break(ctx, locker.Holding{Key: lease.Key, Token: lease.Token})
		}
	}
	if self, err := os.Executable(); err == nil && !t.inMemory() {
		h.Process = func(ctx context.Context) *exec.Cmd {
			cmd := exec.CommandContext(ctx, self)
			cmd.Env = append(os.Environ(), serveURL+"="+t.url)
			return cmd
		}
	}
	return h
}

// serveURL is the variable that makes this program a holder for the suite to pause and kill.
const serveURL = "LOCKER_CHECK_SERVE"

func serve(ctx context.Context, url string) error {
	t, err := parseTarget(url)
	if err != nil {
		return err
	}
	return conformance.Serve(ctx, t.openThrough)
}

// openThrough opens a Locker whose calls go through the suite's network.
func (t target) openThrough(ctx context.Context, net *conformance.Network) (locker.Locker, error) {
	l, err := locker.OpenLocker(ctx, t.url, locker.Config{Dial: net.DialContext, Logger: discardLog})
	if err == nil && !t.isServer() {
		l = net.Wrap(l)
	}
	return l, err
}
