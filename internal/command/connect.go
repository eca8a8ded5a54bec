package command

import (
	"cmp"
	"context"
	"log/slog"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/lockurl"
	"github.com/locker/locker/internal/pace"

	_ "github.com/locker/locker/filebackend"
	_ "github.com/locker/locker/kubebackend"
	_ "github.com/locker/locker/membackend"
	_ "github.com/locker/locker/pgbackend"
	_ "github.com/locker/locker/redisbackend"
	_ "github.com/locker/locker/sqlbackend/mysql"
	_ "github.com/locker/locker/sqlbackend/postgres"
)

// serverTimeout limits an attempt to connect, a review and a clean-up.
const serverTimeout = 10 * time.Second

// installWithS3 installs the same program with s3://. Only that module depends on the AWS SDK.
const installWithS3 = "go install github.com/locker/locker/s3backend/cmd/locker@latest"

// target is the backend that a command uses.
type target struct {
	url    string
	parsed *url.URL
}

func parseTarget(raw string) (target, error) {
	parsed, warnings, err := lockurl.Parse(raw, locker.Schemes())
	if err != nil {
		if _, _, err := lockurl.Parse(raw, []string{"etcd", "etcds"}); err == nil {
			return target{}, usagef("this build does not support etcd; install locker without -tags noetcd")
		}
		if _, _, err := lockurl.Parse(raw, []string{"s3"}); err == nil {
			return target{}, commandError{"this build does not support S3; install the one that does", installWithS3}
		}
		return target{}, &locker.Error{Op: "open", Err: err}
	}
	for _, warning := range warnings {
		advise("%s", warning)
	}
	return target{raw, parsed}, nil
}

// flagTarget returns the backend that --url or LOCKER_URL names. There is no default, because cron,
// sudo and systemd drop variables, and under a local lock every host would run the job.
func flagTarget(cmd *cli.Command) (target, error) {
	raw := cmp.Or(cmd.String("url"), os.Getenv("LOCKER_URL"))
	if raw == "" {
		return target{}, usagef("LOCKER_URL names no backend; set it to your server's URL, " +
			"or write --url file: before any -- for locks that exclude only this user on this host")
	}
	return parseTarget(raw)
}

// argumentTarget is like flagTarget, but also accepts the URL as the only argument.
func argumentTarget(cmd *cli.Command) (target, error) {
	switch {
	case cmd.NArg() > 1, cmd.NArg() == 1 && cmd.String("url") != "":
		return target{}, usagef("expected one URL")
	case cmd.Args().First() == "":
		return flagTarget(cmd)
	}
	return parseTarget(cmd.Args().First())
}

// sharedTarget is like flagTarget, but refuses a backend that other processes cannot see.
func sharedTarget(cmd *cli.Command) (target, error) {
	t, err := flagTarget(cmd)
	if err == nil && t.inMemory() {
		err = usagef(`mem:// locks exclude no other process; use "file:" or a server`)
	}
	return t, err
}

func (t target) inMemory() bool { return t.parsed.Scheme == "mem" }
func (t target) isServer() bool { return t.parsed.Scheme != "file" && !t.inMemory() }

// isCostly reports whether each key burdens a cluster's control plane, or each request is billed.
func (t target) isCostly() bool { return t.parsed.Scheme == "kubernetes" || t.parsed.Scheme == "s3" }

// isAdvisory reports whether the backend uses PostgreSQL advisory locks.
func (t target) isAdvisory() bool {
	return strings.HasPrefix(t.parsed.Scheme, "postgres") && !strings.HasSuffix(t.parsed.Scheme, "+table")
}

// withDefault sets a URL parameter unless it is already set.
func (t target) withDefault(name, value string) target {
	u, query := *t.parsed, t.parsed.Query()
	if query.Has(name) {
		return t
	}
	query.Set(name, value)
	u.RawQuery = strings.ReplaceAll(query.Encode(), "+", "%20")
	return target{u.String(), &u}
}

// withoutDDL is for commands that take no lock. They must not create a sequence or a table,
// because the application's role may be unable to use one that the operator owns.
func (t target) withoutDDL() target {
	if s := t.parsed.Scheme; strings.HasPrefix(s, "postgres") || s == "mysql" || s == "mariadb" {
		return t.withDefault("ddl", "false")
	}
	return t
}

// triesHostsInTurn reports whether the target may be a list of PostgreSQL hosts. It does not ask pgx,
// which would read the URL's files, and so use up a pipe.
func (t target) triesHostsInTurn() bool {
	query := t.parsed.Query()
	hosts := cmp.Or(query.Get("host"), t.parsed.Host, os.Getenv("PGHOST"))
	inServiceFile := hosts == "" && cmp.Or(query.Get("service"), os.Getenv("PGSERVICE")) != ""
	return strings.HasPrefix(t.parsed.Scheme, "postgres") && (strings.Contains(hosts, ",") || inServiceFile)
}

// open makes one attempt to connect. The logger may be nil.
func (t target) open(ctx context.Context, logger *slog.Logger) (locker.Locker, error) {
	if !t.triesHostsInTurn() { // each of those has its own limit, and a silent one could use up this one
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, serverTimeout)
		defer cancel()
	}
	return locker.OpenLocker(ctx, t.url, locker.Config{Logger: logger})
}

// connectWithin is connect for the user's --wait, which also limits the time spent on a list of hosts.
func (t target) connectWithin(ctx context.Context, logger *slog.Logger, wait time.Duration) (locker.Locker, time.Duration, error) {
	if wait > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, time.Now().Add(wait).Add(serverTimeout))
		defer cancel()
	}
	return t.connect(ctx, logger, wait)
}

// connect opens the backend, retrying an outage for up to wait. It returns the time that is left to
// wait for the lock. Unlike locker.WithConnectWait it never cuts an attempt short, so
// connecting does not use up a short --wait.
func (t target) connect(ctx context.Context, logger *slog.Logger, wait time.Duration) (locker.Locker, time.Duration, error) {
	defer afterLongWait(func(context.Context) { printMessage("waiting for a connection to the server") })()
	deadline := time.Now().Add(wait)
	backoff := pace.Backoff{Min: 50 * time.Millisecond, Max: time.Second} // as the Client's in an outage
	for retry := 0; ; retry++ {
		l, err := t.open(ctx, logger)
		left := time.Until(deadline)
		if !isOutage(err) || left <= 0 || !pace.Sleep(ctx, min(pace.Jitter(backoff.Delay(retry)), left)) {
			return l, max(left, min(wait, time.Second)), err
		}
	}
}
