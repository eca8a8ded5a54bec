package compat

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/servertest"
)

var seed = flag.Uint64("seed", 1, "selects the generated invocations of TestCommand")

// TestCommand runs the same invocations with the command of the releases and of the working tree.
// The outcomes must be equal, except as listed in [intended].
func TestCommand(t *testing.T) {
	servertest.Long(t)
	servertest.RequireProc(t) // the job reads its environment there
	if runtime.GOOS != "linux" {
		t.Skip("the first release's file backend supports only Linux")
	}
	t.Parallel()
	watchSources(t)
	programs := make(map[*release]string)
	for _, r := range selectReleases(*older) {
		programs[r] = build(t, r.source(t), "./cmd/locker", "-tags", r.tags)
	}
	current := build(t, repoRoot, "./cmd/locker")
	invocations := append(fixedInvocations(), generateInvocations(*seed, 250)...)

	// An invocation needs its servers to itself, so each part has its own.
	const parts = 4
	var changes [parts][]change
	t.Run("parts", func(t *testing.T) {
		for part := range parts {
			t.Run(strconv.Itoa(part), func(t *testing.T) {
				t.Parallel()
				var share []invocation // interleaved, so that the parts take about as long
				for i := part; i < len(invocations); i += parts {
					share = append(share, invocations[i])
				}
				changes[part] = newWorld(t).compare(programs, current, share)
			})
		}
	})

	used := make(map[string]int)
	for _, c := range slices.Concat(changes[:]...) {
		i := slices.IndexFunc(intended, func(rule rule) bool { return rule.covers(c) })
		if i < 0 {
			t.Errorf("%v\ndiffers from %s in %s\nstderr then: %q\nstderr now:  %q",
				c.in, c.release, strings.Join(c.differences(), ", "), c.before.stderr, c.now.stderr)
			continue
		}
		used[intended[i].reason]++
	}
	for _, rule := range intended {
		t.Logf("%3d: %s", used[rule.reason], rule.reason)
		if used[rule.reason] == 0 {
			t.Errorf("no invocation shows this difference: %s", rule.reason)
		}
	}
}

// An invocation is one use of the command. It may contain the placeholders of [world].
type invocation struct {
	url  string // the value of LOCKER_URL, which is always set so that no default is used
	args []string
}

func (in invocation) String() string { return fmt.Sprintf("LOCKER_URL=%q locker %q", in.url, in.args) }

// An outcome is what a script can observe of an invocation.
type outcome struct {
	exit   int
	argv   []string          // of the job; nil if it did not run
	env    map[string]string // of the job
	json   map[string]string // by path, such as "0.key"
	stderr string
}

// A change compares a release with the working tree.
type change struct {
	in          invocation
	release     *release
	before, now outcome
	all         map[*release]outcome
}

// differences describes how the outcomes differ. Additions are not differences: a later version may
// print more JSON fields and set addedVariables.
func (c change) differences() (list []string) {
	compare := func(what string, before, now string) {
		if before != now {
			list = append(list, fmt.Sprintf("%s (%s, now %s)", what, before, now))
		}
	}
	compare("exit code", fmt.Sprint(c.before.exit), fmt.Sprint(c.now.exit))
	compare("argv", fmt.Sprintf("%q", c.before.argv), fmt.Sprintf("%q", c.now.argv))
	compare("silence", fmt.Sprint(c.before.stderr == ""), fmt.Sprint(c.now.stderr == ""))
	if c.before.argv != nil && c.now.argv != nil {
		names := maps.Clone(c.now.env)
		maps.DeleteFunc(names, func(name, _ string) bool { return slices.Contains(addedVariables, name) })
		maps.Copy(names, c.before.env)
		for _, name := range slices.Sorted(maps.Keys(names)) {
			compare("$"+name, c.before.env[name], c.now.env[name])
		}
	}
	for _, path := range slices.Sorted(maps.Keys(c.before.json)) {
		compare("JSON "+path, c.before.json[path], c.now.json[path])
	}
	return list
}

// addedVariables are those that the first release did not give to a job.
var addedVariables = []string{"LOCKER_SLOT", "LOCKER_TOKENS"}

// world is the servers and files that invocations use.
type world struct {
	t      *testing.T
	dir    string
	expand *strings.Replacer // of the placeholders {DIR}, {REDIS}, {REDISPORT}, {ETCD} and {PG}
	stores []locker.Locker
}

// heldKeys are held in every store under the label heldBy.
var heldKeys = []string{"held", "user:alice@corp.com:42"}

const heldBy = "deploy:alice@web1/nightly"

// job prints its arguments and environment, and exits with 3 if its first argument is "fail".
const job = `#!/bin/sh
printf '%s\0' JOB "$0" "$@" ENV
cat /proc/$$/environ
[ "$1" != fail ] || exit 3
`

func newWorld(t *testing.T) *world {
	redis := servertest.Redis(t, servertest.RedisOptions{Private: true})
	etcd := servertest.Etcd(t, servertest.EtcdOptions{Private: true})
	postgres := servertest.Postgres(t, servertest.PostgresOptions{Private: true})
	_, redisPort, _ := net.SplitHostPort(redis.Addr)
	w := &world{t: t, dir: t.TempDir()}
	w.expand = strings.NewReplacer("{DIR}", w.dir, "{REDIS}", redis.Addr, "{REDISPORT}", redisPort,
		"{ETCD}", etcd.Addr, "{PG}", postgres.Addr)
	must(t, os.WriteFile(filepath.Join(w.dir, "job"), []byte(job), 0o700)) //nolint:gosec // a program
	must(t, os.WriteFile(filepath.Join(w.dir, "data"), nil, 0o600))

	admin, err := pgx.Connect(t.Context(), postgres.URL)
	must(t, err)
	_, err = admin.Exec(t.Context(), "CREATE ROLE reader LOGIN; ALTER ROLE reader SET default_transaction_read_only = on")
	_, createErr := admin.Exec(t.Context(), "CREATE DATABASE bare") // it has no sequence
	must(t, errors.Join(err, createErr, admin.Close(t.Context())))
	for _, url := range stores {
		l, err := locker.OpenLocker(t.Context(), w.expand.Replace(url), locker.Config{})
		must(t, err)
		t.Cleanup(func() { _ = l.Close() })
		w.stores = append(w.stores, l)
	}
	w.hold()
	return w
}

// hold takes those of heldKeys that are free.
func (w *world) hold() {
	for _, l := range w.stores {
		for _, key := range heldKeys {
			req := locker.Request{Key: key, ID: rand.Text(), TTL: time.Hour, Holder: heldBy, NoWait: true}
			if _, err := l.Acquire(w.t.Context(), req); !errors.Is(err, locker.ErrHeld) {
				must(w.t, err)
			}
		}
	}
}

// compare runs each invocation with every program, and returns the changes that have differences.
func (w *world) compare(released map[*release]string, current string, invocations []invocation) (changes []change) {
	for _, in := range invocations {
		outcomes := make(map[*release]outcome)
		for _, r := range selectReleases(*older) {
			outcomes[r] = w.run(released[r], in)
		}
		now := w.run(current, in)
		for _, r := range selectReleases(*older) {
			c := change{in: in, release: r, before: outcomes[r], now: now, all: outcomes}
			if len(c.differences()) > 0 {
				changes = append(changes, c)
			}
		}
	}
	return changes
}

func (w *world) run(program string, in invocation) outcome {
	ctx, cancel := context.WithTimeout(w.t.Context(), callTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, program)
	for _, arg := range in.args {
		cmd.Args = append(cmd.Args, w.expand.Replace(arg))
	}
	var stdout, stderr bytes.Buffer
	cmd.Dir, cmd.Stdout, cmd.Stderr = w.dir, &stdout, &stderr
	cmd.Env = []string{
		"LOCKER_URL=" + w.expand.Replace(in.url), "PATH=" + w.dir + ":/usr/bin:/bin", "HOME=" + w.dir,
		"LOCKER_KEY=outer", "LOCKER_TOKEN=outer", "EMPTY=", // as in a job that another locker runs
	}
	if err := cmd.Run(); cmd.ProcessState == nil || ctx.Err() != nil {
		w.t.Fatalf("%v: %v: %s", in, err, &stderr)
	}
	if slices.Contains(in.args, "break") {
		w.hold()
	}
	out := outcome{exit: cmd.ProcessState.ExitCode(), stderr: stderr.String()}
	if report, ok := strings.CutPrefix(stdout.String(), "JOB\x00"); ok {
		out.argv, out.env = parseReport(report)
	} else {
		out.json = parseJSON(&stdout)
	}
	return out
}

var digits = regexp.MustCompile(`\d+`)

// parseReport reads the output of job.
func parseReport(report string) (argv []string, env map[string]string) {
	words := strings.Split(strings.TrimSuffix(report, "\x00"), "\x00")
	end := slices.Index(words, "ENV")
	env = make(map[string]string)
	for _, pair := range words[end+1:] {
		name, value, _ := strings.Cut(pair, "=")
		if strings.HasPrefix(name, "LOCKER_TOKEN") {
			value = digits.ReplaceAllString(value, "N")
		}
		env[name] = fmt.Sprintf("%q", value)
	}
	return words[:end], env
}

// parseJSON flattens the output of show --json. Of the values that change between runs, it keeps
// only the type. It returns nil for any other output.
func parseJSON(output *bytes.Buffer) map[string]string {
	var locks []map[string]any
	if json.NewDecoder(output).Decode(&locks) != nil {
		return nil
	}
	fields := map[string]string{"length": fmt.Sprint(len(locks))}
	for i, lock := range locks {
		for name, value := range lock {
			if name == "since" || name == "until" {
				value = fmt.Sprintf("%T", value)
			}
			fields[fmt.Sprint(i, ".", name)] = fmt.Sprintf("%#v", value)
		}
	}
	return fields
}
