// Package token decides where fencing tokens come from.
//
// Tokens come from a sequence if it exists, and are transaction IDs otherwise. The sequence starts
// at the server's clock in microseconds, far above any transaction ID. Clients may therefore
// switch to the sequence at any time, but never back.
package token

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/locker/locker/internal/backend/pgerr"
	"github.com/locker/locker/internal/backend/pgschema"
	"github.com/locker/locker/pgbackend/internal/query"
	"github.com/locker/locker/pgbackend/internal/session"
	"github.com/locker/locker/pgbackend/internal/wire"
)

// ErrReadOnly means that the role can inspect locks but not take them. It matches
// [errors.ErrUnsupported].
var ErrReadOnly error = readOnlyError{}

type readOnlyError struct{}

func (readOnlyError) Error() string { return "no token can be issued" }
func (readOnlyError) Unwrap() error { return errors.ErrUnsupported }

// The setting is not overridden, because it is also used to fence an old primary.
var errReadOnlyTransaction = fmt.Errorf("transactions are read-only, so %w: "+
	"connect to the primary, or turn off default_transaction_read_only for this role", ErrReadOnly)

// Source is one backend's source of tokens. It is safe for concurrent use.
type Source struct {
	Sequence query.Sequence
	Create   bool // create the sequence if it is missing

	found   atomic.Bool // the sequence has existed
	denied  atomic.Bool // the role may not create it
	highest atomic.Int64
}

// Find returns the OID of the sequence, creating it if allowed, or 0 for transaction IDs.
// The OID is also valid with [ErrReadOnly].
func (t *Source) Find(ctx context.Context, s *session.Session) (int64, error) {
	existed := t.found.Load()
	oid, err := t.Lookup(ctx, s)
	missing := err == nil && oid == 0
	mayCreate := t.Create && !t.denied.Load()
	if missing && mayCreate {
		err = t.create(ctx, s)
		if err == nil {
			oid, err = t.Lookup(ctx, s)
		}
	}
	switch {
	case err != nil:
		return oid, err
	case oid != 0:
		t.found.Store(true)
	case existed:
		return 0, fmt.Errorf("the token sequence was dropped: recreate it with %s", t.Sequence.Create())
	}
	return oid, nil
}

// Lookup returns the OID of the sequence, or 0 if it is missing. It fails if it is unusable.
func (t *Source) Lookup(ctx context.Context, s *session.Session) (oid int64, err error) {
	var allowed, reader, valid, readOnly bool
	var role string
	err = s.Send(t.Sequence.Describe()).Scan(ctx, &oid, &allowed, &reader, &valid, &readOnly, &role)
	switch {
	case err != nil || oid == 0:
		return 0, err
	case reader:
		return oid, fmt.Errorf("the role can only read the token sequence, so %w: have its owner run %s",
			ErrReadOnly, t.Sequence.Grant(role))
	case !allowed:
		return 0, fmt.Errorf("permission denied for the token sequence: have its owner run %s", t.Sequence.Grant(role))
	case !valid:
		return 0, fmt.Errorf("the token sequence has the wrong increment, cache or maximum: "+
			"stop its users and run %s", t.Sequence.Repair())
	case readOnly:
		return oid, errReadOnlyTransaction
	}
	return oid, nil
}

// create lets other roles only read the sequence, because one that can set it can reorder tokens. Once it
// exists, every client of the database must use it. So the roles whose clients are running on transaction
// IDs get it too, and any other gets an error with its GRANT.
func (t *Source) create(ctx context.Context, s *session.Session) error {
	var running string
	if err := s.Send(query.OtherRoles).Scan(ctx, &running); err != nil && !pgschema.Denied(err) {
		return err
	}
	statements := t.Sequence.Create() + "; " + t.Sequence.LetAllRead()
	if running != "" {
		statements += "; " + t.Sequence.Grant(running)
	}
	err := s.Send(statements).Wait(ctx)
	if pgschema.Missing(err) {
		return fmt.Errorf("%w; have an administrator run %s", err, pgschema.Create(string(t.Sequence), "<role>"))
	}
	switch pgerr.Code(err) {
	case wire.InsufficientPrivilege:
		t.denied.Store(true)
		return nil
	case wire.ReadOnlyTransaction:
		return errReadOnlyTransaction
	case wire.UniqueViolation, wire.DuplicateTable: // another client was first
		return nil
	}
	return err
}

// Prepare readies a session to issue tokens, and returns the same as Find.
func (t *Source) Prepare(ctx context.Context, s *session.Session) (int64, error) {
	oid, err := t.Find(ctx, s)
	if err != nil || oid == 0 {
		return 0, err
	}
	if err := s.Send(s.SQL.Jump(oid)).Wait(ctx); err != nil {
		return 0, err
	}
	return oid, s.Send(s.SQL.CatchUp(oid, t.Highest())).Wait(ctx)
}

// Highest returns the highest recorded token. If a statement sent later gets a token that is not
// above it, the sequence was set back.
func (t *Source) Highest() int64 { return t.highest.Load() }

// Record notes a token that came from the sequence.
func (t *Source) Record(token int64) {
	for {
		old := t.highest.Load()
		if token <= old {
			return
		}
		stored := t.highest.CompareAndSwap(old, token)
		if stored {
			return
		}
	}
}
