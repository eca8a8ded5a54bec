package storetest

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
)

func missingKey(ctx context.Context, f *fixture) error {
	e, err := f.a.Get(ctx, f.prefix)
	if _, ok := f.a.Store.(casbackend.Deleter); ok {
		e.Token = 0 // the floor
	}
	switch {
	case err != nil:
		return fmt.Errorf("Get failed: %w", err)
	case e.Now.IsZero():
		return errors.New("Entry.Now is not set")
	}
	return same(e, casbackend.Entry{Key: f.prefix})
}

func freshReads(ctx context.Context, f *fixture) error {
	e, err := f.b.Get(ctx, f.prefix)
	e.Key = f.prefix
	for i := 0; i < 20 && err == nil; i++ {
		e.Record = successor(e, held)
		if e.Version, err = f.a.Put(ctx, e.Key, e.Version, e.Record); err != nil {
			return fmt.Errorf("Put with the current version failed: %w", err)
		}
		if e.Version == "" {
			return errors.New("Put returned an empty version")
		}
		err = errors.Join(f.b.expect(ctx, e), f.a.expect(ctx, e))
	}
	return err
}

func compare(ctx context.Context, f *fixture) error {
	old, err := f.a.write(ctx, f.prefix, held)
	if err != nil {
		return err
	}
	for _, ttl := range []time.Duration{held, 0} {
		current, err := f.b.write(ctx, f.prefix, ttl)
		if err != nil {
			return err
		}
		for _, put := range []struct {
			what, key string
			old       casbackend.Version
		}{
			{"an empty version on a key that has a record", f.prefix, ""},
			{"an earlier version", f.prefix, old.Version},
			{"a version on a key that has no record", f.prefix + "missing", current.Version},
		} {
			if _, err := f.a.Put(ctx, put.key, put.old, successor(current, held)); !errors.Is(err, casbackend.ErrConflict) {
				return fmt.Errorf("Put with %s returned %s", put.what, result(err))
			}
			if err := f.b.expect(ctx, current); err != nil {
				return fmt.Errorf("after Put with %s: %w", put.what, err)
			}
		}
	}
	return nil
}

func result(err error) string {
	if err == nil {
		return "no error"
	}
	return strconv.Quote(err.Error())
}

func atomicPut(ctx context.Context, f *fixture) error {
	// A delay widens the gap in a Store that compares and writes with separate requests.
	f.a.network.Delay(2*time.Millisecond, 0)
	f.b.network.Delay(2*time.Millisecond, 0)
	for round := range 30 {
		if err := race(ctx, f, f.prefix+strconv.Itoa(round/2)); err != nil { // a create, then an update
			return err
		}
	}
	return nil
}

// race makes several writers replace the same version of the key.
func race(ctx context.Context, f *fixture, key string) error {
	e, err := f.b.Get(ctx, key)
	if err != nil {
		return err
	}
	var mu sync.Mutex
	var winners []casbackend.Entry
	var writers sync.WaitGroup
	for _, c := range []client{f.a, f.b, f.a, f.b, f.a, f.b} {
		writers.Go(func() {
			rec := successor(e, held)
			version, putErr := c.Put(ctx, key, e.Version, rec)
			mu.Lock()
			defer mu.Unlock()
			if putErr == nil {
				winners = append(winners, casbackend.Entry{Key: key, Record: rec, Version: version})
			} else if !errors.Is(putErr, casbackend.ErrConflict) {
				err = putErr
			}
		})
	}
	writers.Wait()
	switch {
	case len(winners) > 1:
		return fmt.Errorf("%d concurrent Puts replaced version %q", len(winners), e.Version)
	case err != nil:
		return fmt.Errorf("a concurrent Put failed, and not with ErrConflict: %w", err)
	case len(winners) == 0: // transactions may abort each other
		e.Key = key
		return f.b.expect(ctx, e)
	}
	return f.b.expect(ctx, winners[0])
}

func records(ctx context.Context, f *fixture) error {
	e, err := f.a.write(ctx, f.prefix, held)
	if err != nil {
		return err
	}
	token := e.Token
	// If a record with the largest token were deleted, the floor would leave no tokens for other keys.
	defer func() {
		if last, err := f.a.Get(ctx, e.Key); err == nil {
			_, _ = f.a.Put(ctx, e.Key, last.Version, casbackend.Record{Token: token})
		}
	}()
	for _, rec := range []casbackend.Record{
		{ID: strings.Repeat("x", 36), Holder: strings.Repeat("😀", locker.MaxHolderLength/4), Token: token, TTL: locker.MaxTTL},
		{ID: "job", Token: token, TTL: 100 * 365 * 24 * time.Hour},
		{Token: token},
		{ID: `'"\%?$1{}`, Holder: " a\x00b\n'\"\\é ", Token: token, TTL: held + time.Nanosecond},
		{ID: "007", Holder: "1e3", Token: 1<<53 - 1, TTL: locker.MinTTL},
		{ID: "null", Token: 1 << 53, TTL: held},
	} {
		e.Record = rec
		if e.Version, err = f.a.Put(ctx, e.Key, e.Version, rec); err != nil {
			return fmt.Errorf("Put of %s failed: %w", describe(e), err)
		}
		if err := f.b.expect(ctx, e); err != nil {
			return err
		}
	}
	return nil
}

func distinctKeys(ctx context.Context, f *fixture) error {
	long := strings.Repeat("x", locker.MaxKeyLength-len(f.prefix)-1)
	var written []casbackend.Entry
	// Collations, escaping schemes, path cleaning and truncation each confuse some of these.
	for _, name := range []string{
		"a", "A", "a ", " a", "a\t", "a\n", "\u00e1", "a\u0301", "ß", "ss", "😀", "😁", "?", "\ufffd", "*", "%", "1", "01",
		"a/b", "a//b", "a/b/", "a/./b", "c/../a", `a\b`, `a\\b`, "a_b", "a__b", "a-b", "a.b", "a:b", "a b", "a+b", "ab",
		"a%2Fb", "a%2fb", "a%252Fb", "a%20b", "a_2Fb", "a_2fb", "a-2fb", "a=2Fb", `a\x2fb`, "a~1b", "a#b", "a?b",
		"61", "YQ", "YQ==", "{a}", "'", "''", `"`, long + "1", long + "2",
	} {
		key := f.prefix + name
		before, err := f.a.Get(ctx, key)
		if err != nil {
			return fmt.Errorf("reading key %q: %w", key, err)
		}
		for _, other := range written {
			if before.ID == other.ID {
				return fmt.Errorf("key %q has the record of key %q", key, other.Key)
			}
		}
		e := casbackend.Entry{Key: key, Record: successor(before, held)}
		if e.Version, err = f.a.Put(ctx, key, "", e.Record); err != nil {
			return fmt.Errorf("creating key %q: %w", key, err)
		}
		written = append(written, e)
	}
	for _, e := range written {
		if err := f.b.expect(ctx, e); err != nil {
			return err
		}
	}
	return nil
}

// history holds the versions that one key has had.
type history map[casbackend.Version]bool

// rewrite writes the same record to the key a few times, and returns the last entry.
func (h history) rewrite(ctx context.Context, c client, key string) (casbackend.Entry, error) {
	e, err := c.Get(ctx, key)
	if err != nil {
		return e, err
	}
	e.Key = key
	if e.Version == "" {
		e.Record = successor(e, 0)
	}
	for range 10 {
		if e.Version, err = c.Put(ctx, key, e.Version, e.Record); err != nil {
			return e, fmt.Errorf("rewriting a record: %w", err)
		}
		if h[e.Version] {
			return e, fmt.Errorf("Put returned version %q again", e.Version)
		}
		h[e.Version] = true
	}
	return e, nil
}

func versions(ctx context.Context, f *fixture) error {
	seen := history{}
	_, err := seen.rewrite(ctx, f.a, f.prefix)
	if err == nil {
		_, err = seen.rewrite(ctx, f.b, f.prefix)
	}
	return err
}

func noExpiry(ctx context.Context, f *fixture) error {
	released, err1 := f.a.write(ctx, f.prefix+"released", 0)
	short, err2 := f.a.write(ctx, f.prefix+"short", locker.MinTTL)
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	if released.Version == "" {
		return errors.New("a record with a TTL of zero was not stored")
	}
	sleep(ctx, 1100*time.Millisecond) // some stores round a TTL up to a second
	return errors.Join(f.b.expect(ctx, released), f.b.expect(ctx, short))
}

// tick is the coarsest resolution that a store's clock may have.
const tick = time.Millisecond

const errCoarseClock = skip("the Store is a CoarseClock")

// coarseClock compares each reading of the clock with every earlier write. Its bounds hold however
// slow the requests are. A clock that lags is safe, so the lower bound is loose.
func coarseClock(ctx context.Context, f *fixture) error {
	allowance := f.a.clockError()
	if allowance == 0 {
		return skip("the Store is not a CoarseClock")
	}
	type write struct {
		sent, done time.Time
		casbackend.Entry
	}
	var writes []write
	for watched := time.Duration(0); watched < min(2*allowance+100*tick, checkTimeout/2); sleep(ctx, min(allowance/20, time.Second)) {
		sent := time.Now()
		e, err := f.a.write(ctx, f.prefix, held)
		if err != nil {
			return err
		}
		writes = append(writes, write{sent, time.Now(), e})
		asked := time.Now()
		watched = asked.Sub(writes[0].done)
		read, err := f.b.Get(ctx, f.prefix)
		if err != nil {
			return err
		}
		if !read.Written.Equal(e.Written) {
			return fmt.Errorf("Entry.Written changed by %v without a Put", read.Written.Sub(e.Written))
		}
		for _, w := range writes {
			least, most := asked.Sub(w.done), time.Since(w.sent)
			if age := read.Now.Sub(w.Written); age > most+allowance+tick || age < least-2*allowance-tick {
				return fmt.Errorf("the age Now - Written is %v for a write that was %v to %v ago", age, least, most)
			}
		}
	}
	return nil
}

// clockResolution uses only bounds that hold however slow the requests are.
func clockResolution(ctx context.Context, f *fixture) error {
	if f.a.clockError() > 0 {
		return errCoarseClock
	}
	coarse := true
	for range 20 {
		start := time.Now()
		before, err := f.a.Get(ctx, f.prefix)
		if err != nil {
			return err
		}
		pause := 3*tick + rand.N(4*tick)
		sleep(ctx, pause)
		after, err := f.a.write(ctx, f.prefix, held)
		if err != nil {
			return err
		}
		most := time.Since(start)
		switch passed := after.Now.Sub(before.Now); {
		case passed < pause-2*tick || passed > most+most/10+2*tick:
			return fmt.Errorf("Entry.Now advanced by %v between reads that were %v to %v apart", passed, pause, most)
		case after.Written.Before(before.Now) || after.Written.After(after.Now.Add(tick)):
			return fmt.Errorf("Entry.Written is %v for a Put between %v and %v", after.Written.UTC(), before.Now.UTC(), after.Now.UTC())
		}
		coarse = coarse && after.Now.UnixNano()%int64(10*tick) == 0
		sleep(ctx, 3*tick)
		if again, err := f.b.Get(ctx, f.prefix); err != nil {
			return err
		} else if !again.Written.Equal(after.Written) {
			return fmt.Errorf("Entry.Written changed by %v without a Put", again.Written.Sub(after.Written))
		}
	}
	if coarse {
		return fmt.Errorf("Entry.Now was always a multiple of %v", 10*tick)
	}
	return nil
}
