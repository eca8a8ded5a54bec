package storetest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
)

// prepareFaults writes a record through client a, and skips the check if that bypassed the Network.
func (f *fixture) prepareFaults(ctx context.Context) (casbackend.Entry, error) {
	e, err := f.a.write(ctx, f.prefix, held)
	if err == nil && f.a.network.Stats().Requests == 0 {
		err = skip("the Store does not use the Network that Harness.Open receives")
	}
	return e, err
}

// clockSource delays requests and then replies. The store reads its clock after the first delay and
// before the second. A client reads it on the wrong side of one of them. A stall of the machine can
// pass for a delay, so each is measured three times.
func clockSource(ctx context.Context, f *fixture) error {
	const delay = 100 * time.Millisecond
	if f.a.clockError() > 0 {
		return errCoarseClock
	}
	if _, err := f.prepareFaults(ctx); err != nil {
		return err
	}
	for _, d := range slices.Repeat([]struct{ up, down time.Duration }{{up: delay}, {down: delay}}, 3) {
		f.a.network.Delay(d.up, d.down)
		before, err1 := f.b.Get(ctx, f.prefix)
		read, err2 := f.a.Get(ctx, f.prefix)
		between, err3 := f.b.Get(ctx, f.prefix)
		_, err4 := f.a.Put(ctx, f.prefix, before.Version, successor(before, held))
		after, err5 := f.b.Get(ctx, f.prefix)
		if err := errors.Join(err1, err2, err3, err4, err5); err != nil {
			return err
		}
		for _, c := range []struct {
			field          string
			start, at, end time.Time
		}{{"Now", before.Now, read.Now, between.Now}, {"Written", between.Now, after.Written, after.Now}} {
			if c.at.Sub(c.start) < d.up-delay/10 {
				return fmt.Errorf("the time in Entry.%s was read before the request reached the store", c.field)
			}
			if c.end.Sub(c.at) < d.down-delay/10 {
				return fmt.Errorf("the time in Entry.%s was read after the reply left the store", c.field)
			}
		}
	}
	return nil
}

// faults each make client a's next call fail, unless the Store repeats the request.
var faults = []struct {
	name    string
	inject  func(client)
	timeout time.Duration
}{
	{"a lost reply", func(c client) { c.network.SwallowReply() }, time.Second},
	{"a reset", func(c client) { c.network.Reset() }, time.Second},
	{"a timeout", func(c client) { c.network.Hold() }, 100 * time.Millisecond},
}

// underFaults calls test once for each fault, with new clients and a new record.
func underFaults(ctx context.Context, f *fixture, test func(call context.Context, e casbackend.Entry) error) error {
	for _, fault := range faults {
		f.prefix += "x"
		if err := f.connect(ctx); err != nil {
			return err
		}
		e, err := f.prepareFaults(ctx)
		if err != nil {
			return err
		}
		fault.inject(f.a)
		call, cancel := context.WithTimeout(ctx, fault.timeout)
		err = within(fault.timeout+soon, func() error { return test(call, e) })
		cancel()
		if errors.Is(err, errStuck) {
			return skip("the Store ignores its context: see the check cancellation")
		} else if err != nil {
			return fmt.Errorf("after %s: %w", fault.name, err)
		}
	}
	return nil
}

func failedRead(ctx context.Context, f *fixture) error {
	return underFaults(ctx, f, func(call context.Context, want casbackend.Entry) error {
		if got, err := f.a.Get(call, want.Key); err == nil {
			return same(got, want)
		}
		return nil
	})
}

func failedWrite(ctx context.Context, f *fixture) error {
	return underFaults(ctx, f, func(call context.Context, old casbackend.Entry) error {
		next := casbackend.Entry{Key: old.Key, Record: successor(old, held)}
		var putErr error
		next.Version, putErr = f.a.Put(call, old.Key, old.Version, next.Record)
		want := old
		switch {
		case putErr == nil:
			want = next
		case errors.Is(putErr, casbackend.ErrConflict), errors.Is(putErr, locker.ErrRefused):
			f.a.network.Heal() // delivers a request that is still in flight
			sleep(ctx, 100*time.Millisecond)
		default:
			return nil
		}
		if err := f.b.expect(ctx, want); err != nil {
			return fmt.Errorf("Put returned %s, but %w", result(putErr), err)
		}
		return nil
	})
}

// cancellation uses no deadline, because some client libraries honor only deadlines.
func cancellation(ctx context.Context, f *fixture) error {
	for _, reconnect := range []bool{false, true} {
		if err := f.connect(ctx); err != nil {
			return err
		}
		e, err := f.prepareFaults(ctx)
		if err != nil {
			return err
		}
		state := "the server hung"
		if reconnect {
			state = "the client was reconnecting"
			f.a.network.Cut()
			f.a.network.Reset()
		} else {
			f.a.network.Hang()
		}
		call, cancel := context.WithCancel(context.WithoutCancel(ctx))
		var calls sync.WaitGroup
		all := methods(call, f.a.Store, e)
		errs := make([]error, len(all))
		for i, m := range all {
			calls.Go(func() {
				if errors.Is(within(soon, m.call), errStuck) {
					errs[i] = fmt.Errorf("%s was canceled while %s, and did not return within %v", m.name, state, soon)
				}
			})
		}
		sleep(ctx, 100*time.Millisecond)
		cancel()
		calls.Wait()
		if err := errors.Join(errs...); err != nil {
			return err
		}
	}
	return nil
}

type method struct {
	name string
	call func() error
}

// methods returns a call of each method that the Store has.
func methods(ctx context.Context, store casbackend.Store, e casbackend.Entry) []method {
	all := []method{
		{"Get", func() error { _, err := store.Get(ctx, e.Key); return err }},
		{"Put", func() error { _, err := store.Put(ctx, e.Key, e.Version, e.Record); return err }},
	}
	if s, ok := store.(casbackend.Watcher); ok {
		all = append(all, method{"Watch", func() error { return s.Watch(ctx, e.Key, e.Version) }})
	}
	if s, ok := store.(casbackend.Streamer); ok {
		ignore := func(casbackend.Version, casbackend.Record) {}
		all = append(all, method{"Stream", func() error { return s.Stream(ctx, e.Key, e.Version, ignore) }})
	}
	if s, ok := store.(casbackend.Lister); ok {
		all = append(all, method{"List", func() error { _, _, err := s.List(ctx, ""); return err }})
	}
	if s, ok := store.(casbackend.Renewer); ok {
		all = append(all, method{"Renew", func() error { _, err := s.Renew(ctx, []casbackend.Entry{e}); return err }})
	}
	if s, ok := store.(expirer); ok {
		all = append(all, method{"Expired", func() error { _, err := s.Expired(ctx, time.Hour); return err }})
	}
	if s, ok := store.(casbackend.Deleter); ok {
		all = append(all, method{"Delete", func() error { return s.Delete(ctx, []casbackend.Entry{e}, e.Token) }})
	}
	if s, ok := store.(casbackend.Pruner); ok {
		all = append(all, method{"Prune", func() error { return s.Prune(ctx, e.Key, e.Version) }})
	}
	return all
}

func crash(ctx context.Context, f *fixture) error {
	if f.Crash == nil {
		return skip("Harness.Crash is nil")
	}
	e, err := f.a.write(ctx, f.prefix, held)
	if err != nil {
		return err
	}
	if err := f.Crash(ctx); err != nil {
		return fmt.Errorf("Harness.Crash: %w", err)
	}
	if err := f.connect(ctx); err != nil {
		return err
	}
	return f.b.expect(ctx, e)
}

// versionsAfterWipe wipes twice, so that a counter for the whole store passes the same values twice.
func versionsAfterWipe(ctx context.Context, f *fixture) error {
	if f.Wipe == nil {
		return skip("Harness.Wipe is nil")
	}
	seen := history{}
	for range 2 {
		if err := f.Wipe(ctx); err != nil {
			return fmt.Errorf("Harness.Wipe: %w", err)
		}
		if err := f.connect(ctx); err != nil {
			return err
		}
		if _, err := seen.rewrite(ctx, f.a, f.prefix); err != nil {
			return err
		}
	}
	return nil
}
