package casbackend

import (
	"context"
	"errors"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/outage"
)

// granter is a Store that can run the Get and the Put of an acquire as one request.
//
// A Put that is still in flight is harmless once the key has another version; see withdraw. A Grant
// that is still in flight has yet to read the version, so it must first be barred.
type granter interface {
	// Grant reads the key, and returns what Get would as seen. If the key is free, it may replace
	// exactly that version with a lease whose token is seen.nextToken(), and then returns the new
	// version. Otherwise the version is empty.
	//
	// It returns errors.ErrUnsupported if it cannot have written and Get should be used. It MUST do so
	// if g.Finished returns true, and MUST call that only when a Bar would already cover the request.
	//
	// If ctx ends first, the error may be a *backend.Abandoned. So may that of a granter's Put.
	Grant(ctx context.Context, g backend.Grant) (seen Entry, _ Version, _ error)

	// Bar makes sure that no earlier Grant with g.ID writes the key, unless it has already read it.
	// It sends nothing if they have all had a reply.
	Bar(ctx context.Context, g backend.Grant) error
}

// errReadFirst means that an attempt to grant in one step has decided nothing.
var errReadFirst = errors.New("the key must be read")

// grantInOneStep is like a read followed by decide, if the store is a granter.
func (a *acquisition) grantInOneStep(ctx context.Context, lease *locker.Lease) error {
	store, ok := a.store.(granter)
	if !ok {
		return errReadFirst
	}
	a.abandoned.Forget(lease.ID) // it says nothing about this attempt
	g := backend.Grant{Key: lease.Key, ID: lease.ID, Holder: lease.Holder, TTL: lease.TTL}
	g.Finished = func() bool { return a.finished.Has(g.ID) }
	err := within(ctx, attemptTimeout, func(ctx context.Context) error {
		start := time.Now()
		seen, version, err := store.Grant(ctx, g)
		if errors.Is(err, errors.ErrUnsupported) {
			return errReadFirst
		}
		err = a.noteAbandoned(err)
		outage.Note(ctx, start, err)
		switch {
		case err != nil:
			if !errors.Is(err, locker.ErrRefused) {
				a.wrote = true
			}
			return err
		case version == "": // the store has only read the key
			return a.decide(ctx, lease, seen)
		}
		a.wakeCollector()
		a.seen = seen
		a.wrote = true
		lease.Token = seen.nextToken()
		noteWrite(lease, version, start)
		return nil
	})
	switch {
	case errors.Is(err, ErrTransient):
		if err := a.bar(ctx, lease.ID); err != nil {
			return err
		}
		return errReadFirst
	case errors.Is(err, ErrConflict):
		return errReadFirst
	}
	return err
}

// noteAbandoned remembers that the store will itself take back a grant that has ended with err, if err
// says so. It returns the error for the caller.
func (a *acquisition) noteAbandoned(err error) error {
	abandoned, ok := errors.AsType[*backend.Abandoned](err)
	if !ok {
		return err
	}
	if !a.wrote { // the store knows nothing of an earlier write
		a.abandoned.Put(a.req.ID, abandoned)
	}
	return abandoned.Err
}

// isUndone reports whether the store has itself withdrawn a request whose caller left.
func (b *Backend) isUndone(ctx context.Context, id string) bool {
	abandoned, ok := b.abandoned.Get(id)
	return ok && abandoned.Undone(ctx)
}

// bar stops the one-step grants of a request that are still in flight.
func (b *Backend) bar(ctx context.Context, id string) error {
	store, ok := b.store.(granter)
	if !ok {
		return nil
	}
	return store.Bar(ctx, backend.Grant{ID: id})
}
