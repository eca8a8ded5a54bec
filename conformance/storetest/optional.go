package storetest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
)

func watch(ctx context.Context, f *fixture) error {
	watcher, ok := f.a.Store.(casbackend.Watcher)
	if !ok {
		return skip("the Store is not a Watcher")
	}
	e, err := f.b.write(ctx, f.prefix, held)
	if err != nil {
		return err
	}
	await := func(timeout time.Duration) error {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		return watcher.Watch(ctx, e.Key, e.Version)
	}
	if await(100*time.Millisecond) == nil {
		return errors.New("Watch returned nil although the key did not change")
	}
	woken := make(chan error, 1)
	go func() { woken <- await(soon) }()
	sleep(ctx, 50*time.Millisecond)
	if _, err := f.b.write(ctx, e.Key, 0); err != nil {
		return err
	}
	if err := <-woken; err != nil {
		return fmt.Errorf("Watch missed a change during the call: %w", err)
	}
	if err := await(soon); err != nil {
		return fmt.Errorf("Watch missed a change before the call: %w", err)
	}
	return nil
}

func stream(ctx context.Context, f *fixture) error {
	streamer, ok := f.a.Store.(casbackend.Streamer)
	if !ok {
		return skip("the Store is not a Streamer")
	}
	seen, err1 := f.b.write(ctx, f.prefix, held)
	want, err2 := f.b.write(ctx, f.prefix, held)
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	writes, ended := make(chan casbackend.Entry), make(chan error, 1)
	go func() {
		ended <- streamer.Stream(ctx, seen.Key, seen.Version, func(version casbackend.Version, rec casbackend.Record) {
			select {
			case writes <- casbackend.Entry{Version: version, Record: rec}:
			case <-ctx.Done():
			}
		})
	}()
	for i, what := range []string{"a write before the call", "a grant", "a release"} {
		if i > 0 {
			var err error
			if want, err = f.b.write(ctx, seen.Key, held*time.Duration(2-i)); err != nil {
				return err
			}
		}
		err := within(soon, func() error {
			select {
			case got := <-writes:
				return same(got, want)
			case err := <-ended:
				return fmt.Errorf("Stream returned %s", result(err))
			}
		})
		if err != nil {
			return fmt.Errorf("waiting for %s: %w", what, err)
		}
	}
	return nil
}

func list(ctx context.Context, f *fixture) error {
	lister, ok := f.a.Store.(casbackend.Lister)
	if !ok {
		return skip("the Store is not a Lister")
	}
	// Write until there is a second page, unless that takes too long.
	missing := map[string]casbackend.Entry{}
	for start, next := time.Now(), ""; next == "" && time.Since(start) < time.Second; {
		for range 25 {
			e, err := f.b.write(ctx, f.prefix+"é/"+strconv.Itoa(len(missing)), held)
			if err != nil {
				return err
			}
			missing[e.Key] = e
		}
		var err error
		if _, next, err = lister.List(ctx, ""); err != nil {
			return err
		}
	}
	listed := map[string]int{}
	for cursor, more := "", true; more; more = cursor != "" {
		page, next, err := lister.List(ctx, cursor)
		if err != nil {
			return err
		}
		for _, got := range page {
			if listed[got.Key]++; listed[got.Key] > 10 {
				return fmt.Errorf("List keeps returning key %q", got.Key)
			}
			want, ok := missing[got.Key]
			if ok && (got.Record != want.Record || !got.Written.Equal(want.Written) || got.Now.Before(want.Written.Add(-f.a.clockError()))) {
				return fmt.Errorf("List returned %+v, but Get returned %+v", got, want)
			}
			delete(missing, got.Key)
		}
		cursor = next
	}
	for key := range missing {
		return fmt.Errorf("List omitted %d keys, such as %q", len(missing), key)
	}
	return nil
}

func renew(ctx context.Context, f *fixture) error {
	renewer, ok := f.a.Store.(casbackend.Renewer)
	if !ok {
		return skip("the Store is not a Renewer")
	}
	cases := []struct {
		name    string
		ttl     time.Duration
		change  func(*casbackend.Record) // of the stored record
		renewed bool
	}{
		{name: "taken", ttl: held, change: func(r *casbackend.Record) { r.ID = "successor" }},
		{name: "held", ttl: held, renewed: true},
		{name: "granted again", ttl: held, change: func(r *casbackend.Record) { r.Token++ }},
		{name: "released", ttl: held, change: func(r *casbackend.Record) { r.TTL = 0 }},
		{name: "shortened", ttl: held, change: func(r *casbackend.Record) { r.TTL /= 2 }},
		{name: "expired", ttl: locker.MinTTL},
		{name: "also held", ttl: 2 * held, renewed: true},
		// A record must match its own entry, and not just any of the batch.
		{name: "lengthened", ttl: held, change: func(r *casbackend.Record) { r.TTL = 2 * held }},
	}
	var batch, stored []casbackend.Entry
	for _, c := range cases {
		e, err := f.b.write(ctx, f.prefix+c.name, c.ttl)
		batch = append(batch, casbackend.Entry{Key: e.Key, Record: e.Record, Version: e.Version})
		if err == nil && c.change != nil {
			c.change(&e.Record)
			e.Version, err = f.b.Put(ctx, e.Key, e.Version, e.Record)
		}
		if err != nil {
			return err
		}
		stored = append(stored, e)
	}
	sleep(ctx, 2*locker.MinTTL+2*f.a.clockError())
	batch = append(batch, casbackend.Entry{Key: f.prefix + "missing", Record: batch[1].Record, Version: batch[1].Version})
	renewed, err := renewer.Renew(ctx, batch)
	switch {
	case err != nil:
		return err
	case len(renewed) != len(batch):
		return fmt.Errorf("Renew returned %d versions for %d entries", len(renewed), len(batch))
	case renewed[len(cases)] != "":
		return errors.New("Renew returned a version for a key that has no record")
	}
	for i, c := range cases {
		want := stored[i]
		if c.renewed != (renewed[i] != "") || renewed[i] == want.Version {
			return fmt.Errorf("Renew returned version %q for a record that was %s at version %q", renewed[i], c.name, want.Version)
		}
		if c.renewed {
			want.Version = renewed[i]
		}
		got, err := f.b.Get(ctx, want.Key)
		if err := errors.Join(err, same(got, want)); err != nil {
			return err
		}
		if c.renewed && got.Written.Sub(want.Written) < locker.MinTTL {
			return fmt.Errorf("Renew moved Entry.Written by %v, want the current time", got.Written.Sub(want.Written))
		}
	}
	return nil
}

const errNoDeleter = skip("the Store is not a Deleter")

// expirer is a Deleter or a Pruner.
type expirer interface {
	Expired(ctx context.Context, age time.Duration) ([]casbackend.Entry, error)
}

const errNoExpirer = skip("the Store is neither a Deleter nor a Pruner")

func expired(ctx context.Context, f *fixture) error {
	deleter, ok := f.a.Store.(expirer)
	if !ok {
		return errNoExpirer
	}
	live, err1 := f.b.write(ctx, f.prefix+"held", held)
	recent, err2 := f.b.write(ctx, f.prefix+"released", 0)
	sleep(ctx, 5*tick+f.a.clockError())
	all, err3 := deleter.Expired(ctx, tick)
	old, err4 := deleter.Expired(ctx, held)
	if err := errors.Join(err1, err2, err3, err4); err != nil {
		return err
	}
	switch {
	case len(all) == 0:
		return errors.New("Expired omitted a released record")
	case slices.ContainsFunc(old, func(e casbackend.Entry) bool { return e.Key == recent.Key }):
		return fmt.Errorf("Expired with an age of %v returned a record that was just released", held)
	}
	_, prunes := f.a.Store.(casbackend.Pruner)
	for _, e := range all[:min(len(all), 50)] {
		got, err := f.b.Get(ctx, e.Key)
		switch {
		case err != nil:
			return err
		case got.Version != e.Version || got.Token != e.Token || !got.Written.Equal(e.Written):
			return fmt.Errorf("Expired returned %+v, but Get returned %+v", e, got)
		case prunes && e.Now.IsZero():
			return errors.New("Expired did not set Entry.Now")
		case e.Key == live.Key || got.Now.Sub(got.Written) < got.TTL:
			return fmt.Errorf("Expired returned key %q, which is held", e.Key)
		}
	}
	return nil
}

func deletion(ctx context.Context, f *fixture) error {
	deleter, ok := f.a.Store.(casbackend.Deleter)
	if !ok {
		return errNoDeleter
	}
	unused, err1 := f.b.write(ctx, f.prefix+"unused", 0)
	stale, err2 := f.b.write(ctx, f.prefix+"reused", 0)
	reused, err3 := f.b.write(ctx, stale.Key, held)
	if err := errors.Join(err1, err2, err3); err != nil {
		return err
	}
	for range 2 { // another process may delete the same batch
		if err := deleter.Delete(ctx, []casbackend.Entry{stale, unused}, reused.Token); err != nil {
			return err
		}
	}
	if e, err := f.b.Get(ctx, unused.Key); err != nil {
		return err
	} else if e.Version != "" {
		return errors.New("Delete left a record whose version was unchanged")
	}
	if err := f.b.expect(ctx, reused); err != nil {
		return fmt.Errorf("after Delete with an earlier version: %w", err)
	}
	return nil
}

func prune(ctx context.Context, f *fixture) error {
	pruner, ok := f.a.Store.(casbackend.Pruner)
	if !ok {
		return skip("the Store is not a Pruner")
	}
	stale, err1 := f.b.write(ctx, f.prefix, 0)
	current, err2 := f.b.write(ctx, f.prefix, 0)
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	if err := pruner.Prune(ctx, stale.Key, stale.Version); err != nil && !errors.Is(err, casbackend.ErrConflict) {
		return err
	}
	if err := f.b.expect(ctx, current); err != nil {
		return fmt.Errorf("after Prune with an earlier version: %w", err)
	}
	for range 2 { // another process may delete the same record
		if err := pruner.Prune(ctx, current.Key, current.Version); err != nil && !errors.Is(err, casbackend.ErrConflict) {
			return err
		}
	}
	if _, err := f.b.Put(ctx, current.Key, current.Version, current.Record); !errors.Is(err, casbackend.ErrConflict) {
		return fmt.Errorf("Put with the version that was passed to Prune returned %s", result(err))
	}
	return nil
}

func floor(ctx context.Context, f *fixture) error {
	deleter, ok := f.a.Store.(casbackend.Deleter)
	if !ok {
		return errNoDeleter
	}
	live, err1 := f.b.write(ctx, f.prefix+"held", held)
	e, err2 := f.b.write(ctx, f.prefix, 0)
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	want := max(live.Token, e.Token) + 1
	// Read while a slow Delete runs, to see the order of its steps.
	f.a.network.Delay(20*time.Millisecond, 0)
	deleted := make(chan error, 1)
	go func() { deleted <- deleter.Delete(ctx, []casbackend.Entry{e}, want) }()
	for done := false; !done; {
		done = len(deleted) > 0
		if got, err := f.b.Get(ctx, e.Key); err != nil {
			return err
		} else if got.Version == "" && got.Token < want {
			return fmt.Errorf("Get returned token %d for a record that was deleted with floor %d", got.Token, want)
		}
	}
	if err := errors.Join(<-deleted, deleter.Delete(ctx, []casbackend.Entry{e}, 1)); err != nil {
		return err
	}
	for _, key := range []string{e.Key, f.prefix + "new"} {
		got, err := f.b.Get(ctx, key)
		if err != nil {
			return err
		}
		if got.Token < want {
			return fmt.Errorf("Get returned token %d for missing key %q after Deletes with floors %d and 1", got.Token, key, want)
		}
		if _, err := f.b.Put(ctx, key, "", casbackend.Record{Token: want}); !errors.Is(err, casbackend.ErrConflict) {
			return fmt.Errorf("creating a record whose token equals the floor returned %s", result(err))
		}
		if _, err := f.b.Put(ctx, key, "", casbackend.Record{Token: got.Token + 1}); err != nil {
			return fmt.Errorf("creating a record whose token exceeds the floor: %w", err)
		}
	}
	if _, err := f.b.Put(ctx, live.Key, live.Version, live.Record); err != nil {
		return fmt.Errorf("rewriting a record whose token is below the floor: %w", err)
	}
	return nil
}

func versionsAfterDelete(ctx context.Context, f *fixture) error {
	if _, ok := f.a.Store.(expirer); !ok {
		return errNoExpirer
	}
	seen := history{}
	e, err := seen.rewrite(ctx, f.a, f.prefix)
	if err != nil {
		return err
	}
	switch store := f.a.Store.(type) {
	case casbackend.Deleter:
		err = store.Delete(ctx, []casbackend.Entry{e}, e.Token)
	case casbackend.Pruner:
		err = store.Prune(ctx, e.Key, e.Version)
	}
	if err == nil {
		_, err = seen.rewrite(ctx, f.a, f.prefix)
	}
	return err
}
