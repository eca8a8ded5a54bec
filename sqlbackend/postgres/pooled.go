package postgres

import (
	"context"
	"database/sql/driver"
	"io"
	"regexp"
	"strconv"

	"github.com/jackc/pgx/v5"

	"github.com/locker/locker/sqlbackend/internal/opener"
)

// pooledConn is a connection to a pooler, whose sessions are shared with the application. It sets
// lock_timeout for each statement, in the same transaction and round trip.
type pooledConn struct{ batchConn }

// batchConn is a connection that can send settings together with a statement.
type batchConn struct {
	noticingConn
	readCommitted bool
}

// UseReadCommitted overrides the session's isolation level for each later statement.
func (c *batchConn) UseReadCommitted() { c.readCommitted = true }

// setReadCommitted lasts for one transaction. SET TRANSACTION would do the same, but without a BEGIN
// the server logs a warning for it.
const setReadCommitted = "SET transaction_isolation = 'read committed'"

var (
	lockWaitMillis = strconv.FormatInt(opener.LockWait.Milliseconds(), 10)
	limitLockWait  = "SELECT set_config('lock_timeout', '" + lockWaitMillis + "', true)"
)

var leadingComment = regexp.MustCompile(`^/\*.*?\*/ `)

func (c *pooledConn) ExecContext(ctx context.Context, query string, args []driver.NamedValue) (driver.Result, error) {
	r, err := c.send(ctx, query, args)
	return driver.RowsAffected(r.changed), err
}

func (c *pooledConn) QueryContext(ctx context.Context, query string, args []driver.NamedValue) (driver.Rows, error) {
	return c.send(ctx, query, args)
}

func (c *pooledConn) send(ctx context.Context, query string, args []driver.NamedValue) (*result, error) {
	// The simple protocol joins a batch into one text, which must start with the statement's tag.
	return c.sendAfter(ctx, leadingComment.FindString(query)+limitLockWait, query, args)
}

// sendAfter sends setUp, if any, and then query, in one transaction and one round trip.
func (c *batchConn) sendAfter(ctx context.Context, setUp, query string, args []driver.NamedValue) (*result, error) {
	values := make([]any, len(args))
	for i, arg := range args {
		values[i] = arg.Value
	}
	var batch pgx.Batch
	r := new(result)
	if c.readCommitted {
		batch.Queue(leadingComment.FindString(query) + setReadCommitted)
	}
	if setUp != "" {
		batch.Queue(setUp)
	}
	batch.Queue(query, values...).Query(r.read)
	return r, c.Conn.Conn().SendBatch(ctx, &batch).Close()
}

// result is a complete reply.
type result struct {
	columns []string
	rows    [][]any
	changed int64
}

func (r *result) read(rows pgx.Rows) (err error) {
	r.rows, err = pgx.CollectRows(rows, pgx.CollectableRow.Values)
	if len(r.rows) > 0 {
		r.columns = make([]string, len(r.rows[0])) // only their number matters
	}
	r.changed = rows.CommandTag().RowsAffected()
	return err
}

func (r *result) Columns() []string { return r.columns }

func (r *result) Close() error { return nil }

func (r *result) Next(dest []driver.Value) error {
	if len(r.rows) == 0 {
		return io.EOF
	}
	for i, value := range r.rows[0] {
		dest[i] = value
	}
	r.rows = r.rows[1:]
	return nil
}
