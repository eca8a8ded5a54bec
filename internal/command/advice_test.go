//go:build linux

package command

import (
	"context"
	"fmt"
	"net"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/membackend"
)

// advised returns what a script's message has after the given pattern, up to a comma and a space, a
// closing parenthesis or the end of the line.
func (j recorded) advised(script, before string) string {
	j.Helper()
	s := j.start(script)
	s.code()
	match := regexp.MustCompile(before + `(.*?)(, |\)|\n)`).FindStringSubmatch(s.output())
	if match == nil {
		j.Fatalf("%s: got %q, want advice after %q", script, s.output(), before)
	}
	return match[1]
}

const printPeriod = " -- printenv LOCKER_PERIOD 2>&1"

// On 1 January 2027, date +%Y-W%V prints 2027-W53.
func TestAdviceAfterAMisnamedPeriod(t *testing.T) {
	t.Parallel()
	j := newRecorded(t)
	const line = "locker run --key k --period "
	j.prints(line+"2027-W53 true", 0, "")
	remedy := j.advised(line+"2027-W01 true", `its checkpoint \(`)
	j.start(remedy+" k --yes").ends(exitOK, "")
	for _, week := range []string{"2027-W01", "2027-W02"} {
		j.prints(line+week+printPeriod, 0, week+"\n")
	}
}

// At the end of the line, a flag would go to the job.
func TestAdviceSaysWhereFlagsBelong(t *testing.T) {
	t.Parallel()
	awayFromBoundary()
	const daily = "locker run --key k --once-per day "
	const mistyped = daily + "--period 2999-01-01 true 2>/dev/null; "
	for _, script := range []string{
		"locker run --key k --period 2 true; locker run --key k --period 1 -E 0 -- true",
		"locker run --key k --period 1 -c 'locker checkpoint 3; false'; locker run --key k --period 1 --force -- true",
		daily + "--period 2999-01-01 -- true",
		mistyped + daily + "-- true",
		mistyped + "locker status k --max-age 26h",
		"locker run --verbose --once-per day -- true",
		"locker run --grace 1m -- true",
		"locker run --force -- true",
		"locker run --time-zone UTC -- true",
		"locker run --extra-key b -- true",
		"locker status --help",
	} {
		if said := newRecorded(t).start(script).output(); !strings.Contains(said, "before --") {
			t.Errorf("%s: got %q", script, said)
		}
	}
}

func TestStatusAfterADateMistypedByAFewDays(t *testing.T) {
	t.Parallel()
	awayFromBoundary()
	j := newRecorded(t)
	const line = "locker run --key k --once-per day --time-zone UTC "
	j.start(line+"--period "+time.Now().UTC().AddDate(0, 0, 5).Format(time.DateOnly)+" true").ends(0, "has not begun")
	j.start(line+"true").ends(exitUsage, "from the future")
	j.start("locker status k --max-age 26h").ends(exitNo, "--force")
	j.prints(line+"--force true 2>&1 && locker status k --max-age 26h >/dev/null", 0, "")
}

func TestAdviceAfterASupersededPeriod(t *testing.T) {
	t.Parallel()
	j := newRecorded(t)
	j.prints("locker run --key k --period z true", 0, "")
	flags := j.advised(`locker run --key k --period 'it'\''s $HOME' true`, "flags=")
	j.prints("locker run --key k "+flags+printPeriod, 0, "it's $HOME\n")
}

func TestAdviceAfterAForcedResume(t *testing.T) {
	t.Parallel()
	j := newRecorded(t)
	j.prints("locker run --key k --period 1 -c 'locker checkpoint 3; false'", 1, "")
	flags := j.advised("locker run --key k --period 1 --force true", "repeat the command with ")
	j.prints("locker run --key k "+flags+" printenv LOCKER_RESUME 2>&1", 0, "\n")
}

func TestAdviceAfterAMistypedYear(t *testing.T) {
	t.Parallel()
	awayFromBoundary()
	j := newRecorded(t)
	const line = "locker run --key k --once-per day --time-zone UTC "
	on := func(days int) string { return "--period " + time.Now().UTC().AddDate(0, 0, days).Format(time.DateOnly) }
	j.prints(line+on(-4)+" true && "+line+"true", 0, "")
	before := j.status().Missed

	flags := j.advised(line+on(363)+" --force true", "repeat the command with ")
	j.start("locker status k --max-age 26h").ends(exitNo, "--force")
	j.prints(line+flags+" true 2>&1 && locker status k --max-age 26h >/dev/null", 0, "")
	if after := j.status().Missed; len(before) != 3 || fmt.Sprint(after) != fmt.Sprint(before) {
		t.Errorf("the missed periods were %v, and are now %v", before, after)
	}
}

func TestScheduleThatRunsAheadIsHealthy(t *testing.T) {
	t.Parallel()
	awayFromBoundary()
	for _, days := range [][]int{{1}, {0, 3}, {6, 7}} {
		j := newRecorded(t)
		for _, ahead := range days {
			date := time.Now().UTC().AddDate(0, 0, ahead).Format(time.DateOnly)
			j.start("locker run --key k --once-per day --period "+date+" true").ends(0, "")
		}
		j.prints("locker status k --max-age 26h 2>&1 >/dev/null", 0, "")
	}
}

func TestBoundIsRoundedUp(t *testing.T) {
	for d, want := range map[time.Duration]string{
		-time.Second: "1s", 9950 * time.Millisecond: "10s", 61*time.Second + 1: "1m2s", 10 * time.Minute: "10m",
		179*time.Minute - time.Second: "2h59m",
	} {
		if got := shortBound(d); got != want {
			t.Errorf("shortBound(%v) = %s, want %s", d, got, want)
		}
	}
}

func TestSafeBreakOfADeadHolderTakesOneTTL(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	const ttl = 4 * time.Second
	b := backend{t, "etcd", backends["etcd"](t), "dead"}
	signalTo(t, b.hold("--ttl", ttl.String()).Process.Pid, syscall.SIGKILL)
	began := time.Now()
	b.start("break", "--yes", "--safe", b.key).ends(0, "revoked: ")
	if took := time.Since(began); took < ttl || took > 3*ttl {
		t.Errorf("with a TTL of %v, the key was free after %v", ttl, took)
	}
}

// lateBackend delays its requests, and keeps a revoked key for a minute and a moment.
type lateBackend struct {
	*membackend.Backend
	delay time.Duration
}

func (lateBackend) Capabilities() locker.Capabilities {
	return locker.Capabilities{Expiry: time.Second}
}

func (lateBackend) TransfersFor(locker.Transferer) bool { return true }

func (b lateBackend) Inspect(ctx context.Context, key string) (locker.Holding, error) {
	time.Sleep(b.delay)
	return b.Backend.Inspect(ctx, key)
}

func (b lateBackend) Transfer(ctx context.Context, from locker.Lease, to locker.Request) (locker.Lease, error) {
	time.Sleep(b.delay)
	to.TTL = time.Minute + time.Second/2
	return b.Backend.Transfer(ctx, from, to)
}

func TestSafeBreakWaitsForALateBackend(t *testing.T) {
	for _, delay := range []time.Duration{0, time.Second, serverTimeout - time.Second} {
		faketime.Test(t, func(t *testing.T) {
			b := lateBackend{membackend.New(), delay}
			defer b.Close()
			held := servertest.Acquire(t, b, locker.Request{Key: "k", ID: "holder", TTL: time.Hour})
			if free, err := breakSafely(t.Context(), b, "", "k", held.Token); err != nil || !free {
				t.Errorf("with a delay of %v: got %t, %v; want a free key", delay, free, err)
			}
		})
	}
}

func TestWatchSeesRenewalsInWholeSeconds(t *testing.T) {
	for want, options := range map[string][]locker.Option{"yes": nil, "no: the lock expired": {locker.WithoutHeartbeat()}} {
		faketime.Test(t, func(t *testing.T) {
			b := coarseBackend{membackend.New()}
			client, err := locker.New(b, locker.WithTTL(3*time.Second))
			servertest.Must(t, err)
			defer client.Close()
			_, err = client.Acquire(t.Context(), "k", options...)
			servertest.Must(t, err)
			time.Sleep(time.Millisecond)
			h, err := inspect(t.Context(), b, "k")
			servertest.Must(t, err)
			if got, err := watchRenewal(t.Context(), b, h, 5*time.Second); !strings.HasPrefix(got, want) {
				t.Errorf("got %q, %v; want %q", got, err, want)
			}
		})
	}
}

// coarseBackend rounds the time that remains down to whole seconds, as etcd does.
type coarseBackend struct{ *membackend.Backend }

func (b coarseBackend) Inspect(ctx context.Context, key string) (locker.Holding, error) {
	h, err := b.Backend.Inspect(ctx, key)
	h.Remaining = h.Remaining.Truncate(time.Second)
	return h, err
}

func TestConnectionErrorIsOneSentence(t *testing.T) {
	t.Parallel()
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	servertest.Must(t, err)
	servertest.Must(t, listener.Close())
	for _, scheme := range []string{"postgres+table", "postgres", "mysql"} {
		s := run(t, "/unused", "run", "--url", scheme+"://app@"+listener.Addr().String()+"/app", "--key", "k", "true")
		s.ends(exitUnavailable, "connection refused")
		if said := s.output(); strings.ContainsAny(said, ";?") || strings.Count(said, "refused") != 1 {
			t.Errorf("got %q", said)
		}
	}
}

func TestWeekdayRecipe(t *testing.T) {
	t.Parallel()
	j := newRecorded(t)
	j.write("weekdays.sh", recipe(t, "jobs.md", "Jobs for weekdays"))
	j.write("report", "#!/bin/sh\necho $LOCKER_PERIOD")
	j.prints(`PATH=$PWD:$PATH; for day in 03 04 05 06; do
		locker run --key k --once-per day --time-zone Asia/Tokyo --period 2020-01-$day -- ./weekdays.sh &&
		locker status k --max-age 26h >/dev/null || exit
	done`, 0, "2020-01-03T00:00:00+09:00\n2020-01-06T00:00:00+09:00\n")
	if missed := j.status().Missed; len(missed) > 0 {
		t.Errorf("got the missed periods %v", missed)
	}
}
