package workload

import (
	"context"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/membackend"
)

// A server returns a new backend, which counts its requests in p.
type server func(t *testing.T, p *process) locker.Locker

// A serverKind makes empty servers.
type serverKind struct {
	name string
	new  func() server
}

var (
	memory  = serverKind{"memory", newMemory}
	polling = serverKind{"polling", newPolling}
	wrapped = serverKind{"wrapped", newWrapped}
)

const roundTrip = 2 * time.Millisecond

// send counts a request and lets it travel.
func (p *process) send(ctx context.Context) error {
	p.countRequest()
	time.Sleep(roundTrip + p.distance)
	return ctx.Err()
}

// distant returns s as a process in another region sees it.
func (s server) distant() server {
	return func(t *testing.T, p *process) locker.Locker {
		p.distance = 50 * time.Millisecond
		return s(t, p)
	}
}

// newMemory returns a server that queues its waiters.
func newMemory() server {
	store := membackend.NewStore()
	return func(_ *testing.T, p *process) locker.Locker { return remote{store.Locker(), p} }
}

// remote puts a round trip before a backend in memory.
type remote struct {
	locker.Locker
	process *process
}

func (r remote) Unwrap() locker.Locker { return r.Locker }

func (r remote) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	if err := r.process.send(ctx); err != nil {
		return locker.Lease{}, err
	}
	return r.Locker.Acquire(ctx, req)
}

func (r remote) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	if err := r.process.send(ctx); err != nil {
		return locker.Lease{}, err
	}
	return r.Locker.Extend(ctx, lease)
}

func (r remote) Release(ctx context.Context, lease locker.Lease) error {
	if err := r.process.send(ctx); err != nil {
		return err
	}
	return r.Locker.Release(ctx, lease)
}

// newPolling returns a server whose waiters poll, like a table or S3.
func newPolling() server {
	rows := newTable()
	return func(t *testing.T, p *process) locker.Locker { return p.poll(t, connection{rows, p}) }
}

// poll returns the process's backend on a store.
func (p *process) poll(t *testing.T, store casbackend.Store) locker.Locker {
	backend, err := casbackend.New(t.Context(), store, casbackend.Options{Logger: p.logger()})
	if err != nil {
		t.Fatal(err)
	}
	return backend
}

// newWrapped is like newPolling, for a program that embeds the backend in a type of its own.
func newWrapped() server {
	type wrapper struct{ *casbackend.Backend }
	connect := newPolling()
	return func(t *testing.T, p *process) locker.Locker { return wrapper{connect(t, p).(*casbackend.Backend)} }
}

type table struct {
	mu     sync.Mutex
	rows   map[string]casbackend.Entry
	writes int
}

func newTable() *table { return &table{rows: make(map[string]casbackend.Entry)} }

// connection is one process's Store on a table.
type connection struct {
	*table
	process *process
}

func (c connection) Get(ctx context.Context, key string) (casbackend.Entry, error) {
	if err := c.process.send(ctx); err != nil {
		return casbackend.Entry{}, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	entry := c.rows[key]
	entry.Now = time.Now()
	return entry, nil
}

func (c connection) Put(ctx context.Context, key string, old casbackend.Version, rec casbackend.Record) (casbackend.Version, error) {
	if err := c.process.send(ctx); err != nil {
		return "", err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.rows[key].Version != old {
		return "", casbackend.ErrConflict
	}
	c.writes++
	version := casbackend.Version(strconv.Itoa(c.writes))
	c.rows[key] = casbackend.Entry{Record: rec, Version: version, Written: time.Now()}
	return version, nil
}
