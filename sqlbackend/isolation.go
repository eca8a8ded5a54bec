package sqlbackend

import (
	"strings"

	"github.com/locker/locker/internal/backend/pgerr"
)

// The statements need only READ COMMITTED. With a stricter default, PostgreSQL rolls back writes of
// unrelated keys, and can do so any number of times. So a statement that has met a serialization
// failure is repeated at READ COMMITTED, where there are none. No session's default is changed.

func isSerializationFailure(err error) bool { return pgerr.Code(err) == "40001" }

// refusesTransactions reports whether err is PgBouncer's reply to BEGIN in statement mode.
func refusesTransactions(err error) bool {
	return pgerr.Code(err) == "08P01" && strings.Contains(err.Error(), "statement pooling")
}

// levelSetter is a connection that can set the level in the round trip of each later statement.
type levelSetter interface{ UseReadCommitted() }

// atReadCommitted returns a version of send whose statements run at READ COMMITTED.
func atReadCommitted[T any](send func(session) (T, error)) func(session) (T, error) {
	return func(c session) (T, error) {
		isSet := withDriverConn(c.conn, levelSetter.UseReadCommitted)
		c.explicitTx = !isSet
		return send(c)
	}
}

// begin has a timeout, so that a client that freezes before it commits does not keep its rows locked.
const begin = "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL idle_in_transaction_session_timeout = '2s'"

// transact calls statement in a transaction. It does not use sql.Tx, whose COMMIT would lack the tag
// by which the watchdog finds it.
func (s session) transact(statement func(session) error) error {
	s.explicitTx = false
	_, err := s.exec(begin)
	if err == nil {
		err = statement(s)
	}
	if err == nil {
		_, err = s.exec("COMMIT")
	}
	if err == nil {
		return nil
	}
	if _, rollbackErr := s.exec("ROLLBACK"); rollbackErr != nil {
		discard(s.conn) // it may still be in the transaction
	}
	return err
}
