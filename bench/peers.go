package main

import (
	"context"
	"net/url"
	"runtime/debug"
	"slices"
	"time"

	"github.com/locker/locker"
)

// A system is a sort of server with the libraries that keep locks on it.
type system struct {
	name string
	// start starts a private server.
	start func(ctx context.Context) (rawURL string, stop func() error, err error)
	// watch looks at a server from outside of what is measured.
	watch func(ctx context.Context, rawURL string) (monitor, error)
	peers []peer
	// reference names the peer that ratios refer to. Without one, the system does not run by default.
	reference string
	// targets are its budget. By default, their scenarios run, and those that reports names.
	targets []target
	reports []string
	// optional is true if make setup does not install the server. A default run then goes on without it.
	optional bool
	// local is true if there is no network to delay.
	local bool
	// scenarios are its own; nil: those of all.
	scenarios []scenario
	// held is the smaller number of locks in the held-locks scenarios; 0 if they do not apply.
	held int
	// variant is what this library's URLs add to the server's scheme.
	variant string
}

var systems = []system{
	redisSystem, redlockSystem, etcdSystem, postgresSystem, tableSystem, durableTableSystem, mariaDBSystem, mysqlSystem, fileSystem,
}

func (sys system) runs() []scenario {
	runs := scenarios
	if sys.scenarios != nil {
		runs = sys.scenarios
	}
	if sys.held > 0 {
		runs = slices.Concat(runs, heldScenarios(sys.held))
	}
	if !sys.local {
		runs = slices.Concat(runs, keepScenarios, starvedScenarios)
	}
	return runs
}

// monitor counts what a server sees of its clients.
type monitor interface {
	// connections counts the server's clients, the monitor's own included.
	connections(ctx context.Context) (int, error)
	// commands counts what clients ask of the server within span.
	commands(ctx context.Context, span time.Duration) (int64, error)
	version(ctx context.Context) (string, error)
	close() error
}

// A peer is a library, or a bare sequence of server commands, behind the few lines that make it comparable.
type peer struct {
	name   string
	module string // of the library, if it is one
	// open makes a client with connections of its own, as one process would. Its locks have this TTL.
	open func(ctx context.Context, rawURL string, ttl time.Duration) (client, error)
	// mute peers never renew a lock.
	mute bool
}

// lasting is the TTL of locks that are held for longer than longTTL. A library that renews them needs no longer one.
func (p peer) lasting() time.Duration {
	if p.mute {
		return 10 * longTTL
	}
	return longTTL
}

// label is the peer's name with the version of its library.
func (p peer) label() string {
	if info, ok := debug.ReadBuildInfo(); ok && p.module != "" {
		for _, m := range info.Deps {
			if m.Path == p.module {
				return p.name + " " + m.Version
			}
		}
	}
	return p.name
}

// client is what the scenarios need of a library.
type client interface {
	// lock waits for key and holds it under the library's own heartbeat, where it has one.
	lock(ctx context.Context, key string) (held, error)
	close() error
}

// held is one lock.
type held struct {
	unlock func() error
	lost   func() error // why the lock has ended; only this library and the ticker have it
}

const ours = "locker"

type lockerClient struct{ *locker.Client }

func openLocker(ctx context.Context, rawURL string, ttl time.Duration) (client, error) {
	c, err := locker.Open(ctx, rawURL, locker.WithTTL(ttl))
	return lockerClient{c}, err
}

func (c lockerClient) lock(ctx context.Context, key string) (held, error) {
	l, err := c.Acquire(ctx, key)
	if err != nil {
		return held{}, err
	}
	return held{unlock: func() error { return l.Release(ctx) }, lost: l.Err}, nil
}

func (c lockerClient) close() error { return c.Close() }

// hostOf is the first host of a server's URL.
func hostOf(rawURL string) (string, error) {
	u, err := url.Parse(rawURL)
	if err != nil {
		return "", err
	}
	return u.Host, nil
}
