// Package storetest tests a [casbackend.Store] against its contract. It takes a few seconds, and a
// failure names the rule that was broken. Run it before package conformance, which tests the locks
// that are built on the Store.
//
// The checks leave records behind, so use a store that holds no real locks.
package storetest

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"testing"
	"time"

	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/conformance"
)

// Harness connects the checks to a Store. Only Open is required. Fields may be added.
type Harness struct {
	// Open returns a Store with its own connections, as a separate process would have. All Stores
	// share the same records. Pass net.DialContext to the client library, or the checks that inject
	// faults are skipped. A Store that is an io.Closer is closed after each check.
	Open func(ctx context.Context, net *conformance.Network) (casbackend.Store, error)
	// Crash kills the server and starts it with the data it had written. Leave it nil if the backend
	// declares locker.EarlyFreeRestart.
	Crash func(ctx context.Context) error
	// Wipe makes the server lose all its data, including any counters.
	Wipe func(ctx context.Context) error
}

// Run runs each check as a subtest of t, one at a time. It skips the checks of optional interfaces
// that the Store does not implement.
func Run(t *testing.T, h Harness) {
	t.Helper()
	if h.Open == nil {
		t.Fatal("storetest: Harness.Open is nil")
	}
	for _, c := range checks {
		passed := t.Run(c.name, func(t *testing.T) {
			err := c.run(t.Context(), h)
			if reason, ok := errors.AsType[skip](err); ok {
				t.Skip(reason)
			} else if err != nil {
				t.Error(err)
			}
		})
		if !passed && c.basic {
			t.Fatal("the remaining checks depend on this one")
		}
	}
}

type check struct {
	name  string
	basic bool // the later checks rely on its rule
	test  func(context.Context, *fixture) error
	rule  string
}

var checks = []check{
	{"missing-key", true, missingKey, "If the key has no record, Get returns an Entry with only Now set."},
	{"fresh-reads", true, freshReads, "Get MUST see every Put that has succeeded, with the version that Put returned."},
	{"compare", true, compare, "Put writes only if the key's version is old, and otherwise returns ErrConflict."},
	{"atomic", false, atomicPut, "Put compares and writes in one atomic step, and is safe for concurrent use."},
	{"records", false, records, "A Store saves a Record unchanged."},
	{"keys", false, distinctKeys, "Keys that differ in any byte MUST have separate records."},
	{"versions", false, versions, "A key MUST never have the same version twice."},
	{"no-expiry", false, noExpiry, "The store MUST NOT expire a record."},
	{"clock-resolution", false, clockResolution, "Written and Now MUST come from one clock, with a resolution of a millisecond or better."},
	{"coarse-clock", false, coarseClock, "Now - Written MUST NOT exceed a record's true age by more than the declared resolution and skew."},
	{"clock-source", false, clockSource, "Written and Now MUST come from the store's clock, not the client's."},
	{"failed-read", false, failedRead, "A read that fails MUST return an error."},
	{"failed-write", false, failedWrite, "Put MUST NOT return ErrConflict unless it wrote nothing, or succeed unless it wrote."},
	{"cancellation", false, cancellation, "All methods MUST return soon after ctx is done."},
	{"watch", false, watch, "Watch returns nil as soon as the key's version differs from seen, and not before."},
	{"stream", false, stream, "Stream MUST deliver the latest write after version seen, and stays open."},
	{"list", false, list, "List returns every record whose TTL has not passed, with its key and times."},
	{"renew", false, renew, "Renew writes a new version and time, but MUST NOT write a record that has changed or expired."},
	{"expired", false, expired, "Expired returns records whose TTL ended more than age ago, and no others."},
	{"delete", false, deletion, "Delete deletes each of the entries whose version is unchanged."},
	{"prune", false, prune, "Prune deletes a record, but MUST delete nothing if the key has another version."},
	{"floor", false, floor, "Delete first raises the floor. Get MUST return it for a missing key, and Put MUST NOT create a record at or below it."},
	{"versions-after-delete", false, versionsAfterDelete, "A key MUST never have the same version twice, even after a deletion."},
	{"crash", false, crash, "Get MUST see every Put that has succeeded, even after a crash."},
	{"versions-after-wipe", false, versionsAfterWipe, "A key MUST never have the same version twice, even after a loss of data."},
}

const (
	checkTimeout = time.Minute
	soon         = 5 * time.Second // allows for a busy machine
)

// skip is the error of a check that cannot run.
type skip string

func (s skip) Error() string { return string(s) }

func (c check) run(ctx context.Context, h Harness) error {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	f := &fixture{Harness: h, prefix: "storetest-" + rand.Text()[:8] + "-"}
	defer f.close()
	if err := f.connect(ctx); err != nil {
		return err
	}
	err := within(checkTimeout+soon, func() error { return c.test(ctx, f) })
	if _, ok := errors.AsType[skip](err); ok || err == nil {
		return err
	}
	return fmt.Errorf("rule: %s\nseen: %w", c.rule, err)
}

var errStuck = errors.New("a call did not return")

// within stops waiting for f after the timeout, because a broken Store may never return.
func within(timeout time.Duration, f func() error) error {
	done := make(chan error, 1)
	go func() { done <- f() }()
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	select {
	case err := <-done:
		return err
	case <-timer.C:
		return fmt.Errorf("%w within %v", errStuck, timeout)
	}
}

func sleep(ctx context.Context, d time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	<-ctx.Done()
}

// fixture is the state of one check. Faults are injected into client a, and b observes.
type fixture struct {
	Harness
	a, b   client
	prefix string // of the check's keys
	opened []client
}

// connect replaces both clients.
func (f *fixture) connect(ctx context.Context) error {
	for _, c := range []*client{&f.a, &f.b} {
		network := conformance.NewNetwork()
		store, err := f.Open(ctx, network)
		if err != nil {
			return errors.Join(fmt.Errorf("Harness.Open: %w", err), network.Close())
		}
		*c = client{Store: store, network: network}
		f.opened = append(f.opened, *c)
	}
	return nil
}

func (f *fixture) close() {
	for _, c := range f.opened {
		c.network.Heal()
		if closer, ok := c.Store.(io.Closer); ok {
			_ = within(soon, closer.Close) // a pool returns errors for the connections that a check broke
		}
		_ = c.network.Close()
	}
}

type client struct {
	casbackend.Store
	network *conformance.Network
}

// clockError returns how far the Store's times may be off, beyond a tick.
func (c client) clockError() time.Duration {
	clock, ok := c.Store.(casbackend.CoarseClock)
	if !ok {
		return 0
	}
	resolution, skew := clock.ClockError()
	return resolution + skew
}

// write gives the key a new record with the TTL, and returns the entry that Get then reads.
func (c client) write(ctx context.Context, key string, ttl time.Duration) (casbackend.Entry, error) {
	e, err := c.Get(ctx, key)
	if err == nil {
		_, err = c.Put(ctx, key, e.Version, successor(e, ttl))
	}
	if err == nil {
		e, err = c.Get(ctx, key)
	}
	if err != nil {
		return e, fmt.Errorf("writing key %q: %w", key, err)
	}
	e.Key = key
	return e, nil
}

// expect returns an error unless want's key has its record and version.
func (c client) expect(ctx context.Context, want casbackend.Entry) error {
	got, err := c.Get(ctx, want.Key)
	if err != nil {
		return fmt.Errorf("reading key %q: %w", want.Key, err)
	}
	return same(got, want)
}

func same(got, want casbackend.Entry) error {
	if got.Record != want.Record || got.Version != want.Version {
		return fmt.Errorf("key %q has %s, want %s", want.Key, describe(got), describe(want))
	}
	return nil
}

func describe(e casbackend.Entry) string {
	return fmt.Sprintf("{Version:%q ID:%q Holder:%.40q (%d bytes) Token:%d TTL:%v}", e.Version, e.ID, e.Holder, len(e.Holder), e.Token, e.TTL)
}

// successor returns a record that a Backend could write over e.
func successor(e casbackend.Entry, ttl time.Duration) casbackend.Record {
	token := max(e.Token+1, uint64(max(0, e.Now.UnixMicro())))
	return casbackend.Record{ID: rand.Text(), Holder: "storetest", Token: token, TTL: ttl}
}

// held is a TTL that outlasts a check.
const held = 2 * checkTimeout
