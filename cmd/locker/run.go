package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"
	"unicode/utf8"

	"github.com/locker/locker"
)

var runCommand = &command{
	name:  "run",
	args:  "-- COMMAND [ARGUMENT…]",
	short: "hold a lock while a command runs",
	long: `
Waits for the lock, holds it under a heartbeat while COMMAND runs, and releases it when COMMAND ends. Standard input,
output and error, the terminal and signals are the command's. It finds LOCKER_KEY, LOCKER_TOKEN and LOCKER_TTL in
its environment; the token is greater than that of every earlier holder, so that what the command writes to can
refuse late writers. Others see the command line (locker show): secrets do not belong there.

A command that dies of a signal, or that was told to end by SIGTERM, has ended when all of its process group has: a shell
dies at once, while what it has started still puts things away. What ignores that signal is not waited for, nor what a
command leaves running in the background when it ends by itself. Systems without /proc wait for the command alone.

When renewals keep failing, the command ends before somebody else can have the lock: its process group gets SIGTERM --grace
before that moment, and SIGKILL then. When the lock was taken away (locker break, a server without its
memory, --max-hold) it gets SIGTERM at once and SIGKILL after --grace. When a suspended machine wakes up, a command whose lock has
ended meanwhile is killed within a tenth of a second. Then --on-lost runs, and the exit code is 76. It finds the
command's environment and LOCKER_REASON: expiring (renewals failed, and the command ended in time), expired, taken,
disconnected or max hold. A SIGTERM to locker does not cut it short.

Should locker itself be killed, the command's process group is killed with it: by the kernel's parent-death signal, on
Linux, and by a small shell that waits for it. The lock ends with its TTL then. Processes that leave the group
(setsid, daemons) are out of reach.
A command that changes its user gets no signals from locker, which says so and waits for its end, also without the lock: write
sudo locker run, not locker run sudo.

Ctrl-Z stops locker and all of the command. Meanwhile nothing is renewed: should the lock end, the command does not
go on. A SIGSTOP to locker alone (kill -STOP) leaves the command running, and nobody to stop it.`,
	lines: `
  locker run -- ./nightly-report.sh
        on this host, one at a time; others wait

  locker run --key report --no-wait -- ./nightly-report.sh
        if somebody else holds the lock, exit with 75 at once

  locker run --wait 1m --max-hold 1h --on-lost './undo.sh' -- ./migrate.sh
        wait a minute at most, hold for an hour at most, and undo what was done when the lock was lost

  locker run --url redis://db1:6379 --ttl 30s -- ./deploy.sh
        among all hosts that use this Redis; when a host dies, its lock is free after half a minute`,
	define: func(fs *flag.FlagSet) func(context.Context, []string) error {
		var o runOptions
		o.url = urlFlag(fs)
		fs.StringVar(&o.key, "key", "", "the lock's `NAME`; by default the command with its arguments")
		fs.DurationVar(&o.ttl, "ttl", 15*time.Second, "how long others wait for a holder that has died: a `DURATION` such as 30s")
		fs.DurationVar(&o.wait, "wait", 0, "how long to wait for the server and the lock: a `DURATION`; by default no limit, but an outage ends the wait")
		fs.BoolVar(&o.noWait, "no-wait", false, "do not wait")
		fs.DurationVar(&o.maxHold, "max-hold", 0, "take the lock away from a command that takes longer than this `DURATION`")
		fs.DurationVar(&o.grace, "grace", 0, "the time between SIGTERM and SIGKILL: a `DURATION`; by default a third of the TTL")
		fs.StringVar(&o.onLost, "on-lost", "", "a `COMMAND` line for sh that undoes what was done, when the lock was lost: it runs once, when the command has ended")
		return func(ctx context.Context, args []string) error {
			given := map[string]bool{}
			fs.Visit(func(f *flag.Flag) { given[f.Name] = true })
			return o.run(ctx, args, given)
		}
	},
}

type runOptions struct {
	url                       *string
	key                       string
	ttl, wait, maxHold, grace time.Duration
	noWait                    bool
	onLost                    string
	warned                    chan struct{} // gets a value when renewals keep failing
	signals                   chan os.Signal
	argv                      []string
	path                      string // of the command's program
}

// check refuses what makes no sense, before anything is done.
func (o *runOptions) check(args []string, given map[string]bool) error {
	switch {
	case len(args) == 0:
		return usageError{errors.New("there is no command: write it behind --, as in locker run -- sleep 1")}
	case given["ttl"] && (o.ttl < locker.MinTTL || o.ttl > locker.MaxTTL):
		return usageError{fmt.Errorf("--ttl %v: a TTL is between %v and %v", o.ttl, locker.MinTTL, locker.MaxTTL)}
	case given["wait"] && o.noWait:
		return usageError{errors.New("--wait and --no-wait contradict each other: give one")}
	case given["wait"] && o.wait <= 0:
		return usageError{fmt.Errorf("--wait %v: give a time to wait, or --no-wait", o.wait)}
	case given["max-hold"] && o.maxHold <= 0:
		return usageError{fmt.Errorf("--max-hold %v: give a time, or leave it out", o.maxHold)}
	case given["grace"] && (o.grace <= 0 || o.grace > o.ttl*2/3):
		return usageError{fmt.Errorf("--grace %v: give more than nothing and at most two thirds of the TTL (%v)", o.grace, o.ttl)}
	case given["key"] && o.key == "":
		return usageError{errors.New("--key is empty: name the lock, or leave it out")}
	}
	if o.grace == 0 {
		o.grace = o.ttl / 3
	}
	if o.key == "" {
		o.key = strings.Join(args, " ")
		if len(o.key) > locker.MaxKeyLength || !utf8.ValidString(o.key) {
			return usageError{errors.New("the command is too long, or no UTF-8, to be the lock's name: give one with --key")}
		}
	}
	if err := (locker.Request{Key: o.key, ID: "x", TTL: o.ttl}).Validate(); err != nil {
		return usageError{err}
	}
	var err error
	if o.path, err = exec.LookPath(args[0]); err != nil {
		return cannotRun(args[0], err)
	}
	o.argv = args
	return nil
}

// cannotRun says why a command cannot run, with the shell's exit codes.
func cannotRun(name string, err error) error {
	code, why := exitCannotRun, err
	if e, ok := errors.AsType[*exec.Error](err); ok {
		why = e.Err
	}
	if errors.Is(err, exec.ErrNotFound) || errors.Is(err, fs.ErrNotExist) {
		code, why = exitNotFound, errors.New("no such command")
		if _, err := exec.LookPath(name); err == nil {
			why = errors.New("the interpreter that its first line names does not exist (or the line ends with a carriage return)")
		}
	}
	if errors.Is(err, syscall.ENOEXEC) {
		why = fmt.Errorf("%w: a script must begin with #!, as in #!/bin/sh", why)
	}
	fmt.Fprintf(os.Stderr, "locker run: %s: %v\n", name, why)
	return exitError(code)
}

func (o *runOptions) run(ctx context.Context, args []string, given map[string]bool) error {
	if err := o.check(args, given); err != nil {
		return err
	}
	o.warned = make(chan struct{}, 1)
	opened, caught := make(chan struct{}), make(chan struct{})
	go func() { // which takes as long as to open a folder
		defer close(caught)
		o.signals = catchSignals()
		o.untilClosed(opened, func(s syscall.Signal) { // a server that does not answer must not hold us up, and there is nothing to put away
			os.Exit(complain("locker run", signalError{signal: s}))
		})
	}()
	options := []locker.Option{
		locker.WithTTL(o.ttl),
		locker.WithHeartbeat(min(o.ttl/3, (o.ttl-o.grace)/2)), // one that fails leaves time for the next before the grace begins
		locker.WithHolder(label(args)),
		locker.WithWarning(o.grace, o.warn),
		locker.WithLogger(runLogger()),
	}
	if o.noWait {
		options = append(options, locker.WithNoWait())
	}
	if o.maxHold > 0 {
		options = append(options, locker.WithMaxHold(o.maxHold))
	}
	l, wait, err := connect(ctx, urlOf(*o.url), o.wait)
	close(opened)
	<-caught
	if err != nil {
		return err
	}
	defer l.Close()
	if wait > 0 {
		options = append(options, locker.WithWait(wait))
	}
	client, err := locker.New(l, options...)
	if err != nil {
		return usageError{err}
	}
	defer client.Close()
	return o.hold(ctx, client)
}

// untilClosed calls f with each signal that ends a wait, until over is closed. A Ctrl-Z stops us meanwhile.
func (o *runOptions) untilClosed(over <-chan struct{}, f func(syscall.Signal)) {
	for {
		select {
		case s := <-o.signals:
			if endsWait(s) {
				f(s.(syscall.Signal))
			}
		case <-over:
			return
		}
	}
}

// warn never blocks: the command may have ended.
func (o *runOptions) warn(*locker.Lock) {
	select {
	case o.warned <- struct{}{}:
	default:
	}
}

// hold runs the command under the lock.
func (o *runOptions) hold(ctx context.Context, client *locker.Client) error {
	// A signal that comes while we wait ends the wait.
	waiting, stopWaiting := context.WithCancelCause(ctx)
	defer stopWaiting(nil)
	acquired, watched := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(watched)
		o.untilClosed(acquired, func(s syscall.Signal) { stopWaiting(signalError{signal: s}) })
	}()
	lock, err := client.Acquire(waiting, o.key)
	close(acquired)
	<-watched
	if interrupted := interruptedBy(waiting); interrupted != nil {
		if err == nil {
			_ = lock.Release(ctx) // nothing has run: if it fails the lock ends with its TTL
		}
		return interrupted
	}
	if err != nil {
		return o.notAcquired(err)
	}

	end := o.supervise(lock)
	undone := end.err == nil && end.stopped && lock.Err() == nil
	if undone { // a renewal got through after all: nobody else gets the lock before all is undone
		o.lost("expiring", lock.Token())
	}
	err = lock.Release(ctx)
	lost, isLost := errors.AsType[*locker.LostError](err)
	if end.err != nil {
		return cannotRun(o.argv[0], end.err)
	}
	switch {
	case undone:
		return exitError(exitLost)
	case isLost:
		o.lost(lost.Reason.String(), lost.Token)
		return exitError(exitLost)
	case err != nil:
		fmt.Fprintf(os.Stderr, "locker run: the command is done, but the lock could not be released and ends with its TTL: %v\n", err)
	}
	if end.killed.signal != 0 {
		return end.killed
	}
	if end.code != exitOK {
		return exitError(end.code)
	}
	return nil
}

// notAcquired says who holds the lock, if that is the reason. A server that fails while we wait is another.
func (o *runOptions) notAcquired(err error) error {
	if !o.noWait && (o.wait == 0 || !errors.Is(err, context.DeadlineExceeded)) {
		return err
	}
	if held, ok := errors.AsType[*locker.HeldError](err); ok {
		fmt.Fprintf(os.Stderr, "locker run: %s; not started: %s\n", strings.TrimPrefix(held.Error(), "locker: "), strings.Join(o.argv, " "))
		return exitError(exitHeld)
	}
	if errors.Is(err, locker.ErrHeld) { // a server that does not answer says nothing of that
		fmt.Fprintf(os.Stderr, "locker run: %q was not acquired within %v: %v\n", o.key, o.wait, err)
		return exitError(exitHeld)
	}
	return err
}

// lost says so, and runs the compensation.
func (o *runOptions) lost(reason string, token uint64) {
	fmt.Fprintf(os.Stderr, "locker run: the lock %q (token %d) was lost: %s\n", o.key, token, reason)
	if o.onLost != "" {
		undo := exec.Command("sh", "-c", o.onLost) //nolint:noctx // it may take as long as it takes
		undo.Stdin, undo.Stdout, undo.Stderr = os.Stdin, os.Stdout, os.Stderr
		undo.Env = append(o.environment(token), "LOCKER_REASON="+reason)
		undone, watched := make(chan struct{}), make(chan struct{})
		go func() { // it is not cut short; but a Ctrl-Z stops it, and the shell must not wait for us then
			defer close(watched)
			o.untilClosed(undone, func(syscall.Signal) {})
		}()
		if err := undo.Run(); err != nil {
			fmt.Fprintf(os.Stderr, "locker run: --on-lost: %v\n", err)
		}
		close(undone)
		<-watched
	}
}

// environment is the command's. What a lock around this one has put there goes: many programs take the first value of a name.
func (o *runOptions) environment(token uint64) []string {
	inherited := slices.DeleteFunc(os.Environ(), func(v string) bool {
		name, _, _ := strings.Cut(v, "=")
		return slices.Contains([]string{"LOCKER_KEY", "LOCKER_TOKEN", "LOCKER_TTL", "LOCKER_REASON"}, name)
	})
	return append(inherited, "LOCKER_KEY="+o.key, fmt.Sprintf("LOCKER_TOKEN=%d", token), "LOCKER_TTL="+o.ttl.String())
}

// label tells others who holds the lock.
func label(args []string) string {
	host, err := os.Hostname()
	if err != nil {
		host = "unknown host"
	}
	who := cmp.Or(os.Getenv("USER"), os.Getenv("LOGNAME"), fmt.Sprint("uid ", os.Getuid())) // for people: it proves nothing
	text := strings.ToValidUTF8(fmt.Sprintf("%s@%s pid %d: %s", who, host, os.Getpid(), strings.Join(args, " ")), "?")
	for len(text) > 200 { // enough to know it, and no more to read
		_, size := utf8.DecodeLastRuneInString(text)
		text = text[:len(text)-size]
	}
	return text
}

// catchSignals catches those that are passed on to the command. What this process was told to ignore (nohup) stays ignored; the command
// inherits that for SIGHUP and SIGINT only, because Go resets all others.
func catchSignals() chan os.Signal {
	signals := make(chan os.Signal, 16)
	for _, s := range passedOn {
		if !signal.Ignored(s) {
			signal.Notify(signals, s)
		}
	}
	return signals
}

// end is how a command ended.
type end struct {
	code    int
	killed  signalError // if it was
	stopped bool        // by us, because renewals kept failing
	err     error       // it could not be started
}
