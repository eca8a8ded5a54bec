package pgbackend

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/pgerr"
	"github.com/locker/locker/internal/backend/sqlerr"
	"github.com/locker/locker/pgbackend/internal/session"
	"github.com/locker/locker/pgbackend/internal/wire"
)

var (
	errWithdrawn   = errors.New("the request was withdrawn: retry with a new ID")
	errTokenSource = errors.New("the token sequence was replaced or set back")
	errUnconfirmed = errors.New("the session ended before it replied: the lock was released or had expired")
)

// hints explains server errors by SQLSTATE.
var hints = map[string]string{
	wire.ReadOnlyTransaction:   "transactions are read-only: check default_transaction_read_only",
	"28000":                    "the server rejected the user or password",
	"28P01":                    "the server rejected the user or password",
	"3D000":                    "the database does not exist: check the URL's path",
	"53200":                    "the server's lock table is full: raise max_locks_per_transaction",
	"57P03":                    "the server is starting or shutting down",
	wire.InsufficientPrivilege: "the role lacks a permission (see docs/postgres.md)",
	wire.LockNotAvailable:      "the token sequence is locked, probably by a migration",
	wire.TooManyConnections:    "the server is out of connections: raise max_connections or lower max_conns",
	wire.UnknownStatement:      session.ErrMoved.Error(),
}

// wrap turns an error into the result of an exported function.
func wrap(op, key string, err error) error {
	if err == nil || errors.Is(err, locker.ErrClosed) {
		return err
	}
	if hint, ok := hints[pgerr.Code(err)]; ok {
		err = fmt.Errorf("%s: %w", hint, err)
	}
	return backend.Wrap(name, op, key, markOutage(err))
}

// wrapInTx is wrap for a statement in the caller's transaction, which does not run on a session of ours.
func wrapInTx(op, key string, err error) error {
	if pgerr.Code(err) != wire.UnknownStatement {
		return wrap(op, key, err)
	}
	return backend.Wrap(name, op, key, fmt.Errorf("a prepared statement was lost, probably by a connection pooler: "+
		"add default_query_exec_mode=exec to the URL of this transaction's pool: %w", err))
}

// markOutage makes an outage match [locker.ErrUnavailable].
func markOutage(err error) error {
	if err != nil && unavailable(err) {
		return backend.Unavailable(err)
	}
	return err
}

// unavailable reports whether err is an outage, as opposed to a mistake in the configuration.
func unavailable(err error) bool {
	kind := pgerr.Classify(err)
	switch {
	case kind == sqlerr.PreparedStatement, kind == sqlerr.RolledBack: // the latter is the caller's transaction
		return false
	case kind.Outage(), errors.Is(err, wire.ErrEnded), errors.Is(err, session.ErrNoReply):
		return true
	case errors.Is(err, session.ErrStandby), errors.Is(err, wire.ErrReadOnly),
		errors.Is(err, pgconn.ErrReadOnlyConnection):
		return true // a failover may be in progress
	}
	_, connecting := errors.AsType[*pgconn.ConnectError](err)
	return connecting && errors.Is(err, context.DeadlineExceeded)
}

// unanswered marks a deadline that passed without any reply from the server.
func unanswered(err error) error {
	if err == context.DeadlineExceeded { //nolint:errorlint // a wrapped one names its cause already
		return fmt.Errorf("%w: %w", session.ErrNoReply, err)
	}
	return err
}
