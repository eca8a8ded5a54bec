package pgbackend

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"strings"
	"unicode"

	"github.com/jackc/pgx/v5"
)

// Defaults for Options.
const (
	DefaultPrefix   = "locker:"
	DefaultWaiters  = 4
	DefaultSequence = "public.locker_tokens"
)

// Connections besides those of the waiters.
const (
	minOtherConns     = 2 // the control session, and one that holds locks
	defaultOtherConns = 8 // the control session, two for records, and five that hold locks
)

// Options configures a Backend. The zero value is valid. Fields may be added.
type Options struct {
	// Prefix is hashed into every lock ID, so programs with different prefixes share no locks.
	// The default is DefaultPrefix.
	Prefix string
	// Waiters is the maximum number of connections that wait for busy keys.
	// The default is DefaultWaiters. If MaxConns is below 9, it is (MaxConns - 1) / 2, rounded down.
	Waiters int
	// Sequence names the token sequence, as schema.name. The default is DefaultSequence.
	Sequence string
	// WithoutDDL stops the backend from creating the sequence and the table for records.
	WithoutDDL bool
	// Logger receives configuration warnings. The default is [slog.Default].
	Logger *slog.Logger
	// MaxConns is the maximum number of connections. It must be at least Waiters + 2.
	// From Waiters + 4, one is set aside for records, and from Waiters + 7, two. Below that, records
	// share the waiters' connections. The default is Waiters + 8.
	MaxConns int
	// MaxLocks is the maximum number of locks held at once. Past it, Acquire fails. The default
	// depends on the size of the server's lock table, and is 3,000 with default settings.
	MaxLocks int
	// BeforeConnect, if not nil, runs before each connection. See [ConnectHookFunc].
	BeforeConnect ConnectHook
	// Listen selects the sessions that listen for [Backend.Break]. The default is ListenAuto.
	Listen Listen
}

// Listen selects the sessions that run LISTEN to hear requests from [Backend.Break].
//
// A session that listens gives up just the lock that Break names. One that does not is terminated,
// or Break fails if it has other locks. But every NOTIFY in the database wakes every session that
// listens, so dozens of them slow down an application that uses NOTIFY.
//
// Choose ListenNever if the application sends many notifications. Choose ListenAlways if even a lock
// that has just been granted must get the request.
type Listen uint8

// The values of Listen. A session stops listening some time after it no longer qualifies.
const (
	ListenAuto   Listen = iota // sessions with several locks, or with one for more than 0.1 s
	ListenAlways               // sessions with any lock, so that Break need not wait
	ListenNever                // no session
)

// listenFrom is the number of locks from which a session listens at once; 0 is never.
var listenFrom = map[Listen]int{ListenAuto: 2, ListenAlways: 1, ListenNever: 0}

// A ConnectHook adjusts a copy of the configuration before each connection, for example to set a
// short-lived password. It must be safe for concurrent use.
type ConnectHook interface {
	BeforeConnect(ctx context.Context, config *pgx.ConnConfig) error
}

// ConnectHookFunc adapts a function to [ConnectHook].
type ConnectHookFunc func(context.Context, *pgx.ConnConfig) error

// BeforeConnect calls f, unless it is nil.
func (f ConnectHookFunc) BeforeConnect(ctx context.Context, config *pgx.ConnConfig) error {
	if f == nil {
		return nil
	}
	return f(ctx, config)
}

// normalize validates the options and fills in the defaults that do not depend on the server.
func (o *Options) normalize() error {
	o.Prefix = cmp.Or(strings.Clone(o.Prefix), DefaultPrefix)
	o.Sequence = cmp.Or(strings.Clone(o.Sequence), DefaultSequence)
	o.Logger = cmp.Or(o.Logger, slog.Default())
	if o.Waiters == 0 && o.MaxConns != 0 {
		half := (o.MaxConns - 1) / 2 // of the sessions besides the control session
		o.Waiters = max(1, min(DefaultWaiters, half))
	}
	o.Waiters = cmp.Or(o.Waiters, DefaultWaiters)
	o.MaxConns = cmp.Or(o.MaxConns, o.Waiters+defaultOtherConns)
	minConns := o.Waiters + minOtherConns

	blank := func(r rune) bool { return unicode.IsSpace(r) || unicode.IsControl(r) }
	switch {
	case len(o.Prefix) > 128 || strings.ContainsFunc(o.Prefix, blank):
		return fmt.Errorf("prefix %q has spaces or more than 128 bytes: use a short name such as %q",
			o.Prefix, DefaultPrefix)
	case o.Waiters < 1 || o.Waiters > 1000:
		return fmt.Errorf("cannot use %d waiters: want 1 to 1000", o.Waiters)
	case o.MaxConns < minConns:
		return fmt.Errorf("max_conns is %d: want at least %d (waiters + 2)", o.MaxConns, minConns)
	case o.Listen > ListenNever:
		return fmt.Errorf("invalid Listen value %d", o.Listen)
	case o.MaxLocks < 0:
		return fmt.Errorf("max_locks is %d: want a positive number", o.MaxLocks)
	}
	return nil
}
