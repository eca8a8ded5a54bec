package wire

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// ErrUnexpectedReply reports a reply that cannot belong to the statement that was sent.
var ErrUnexpectedReply = errors.New("unexpected reply from the server")

// Reply is the future result of [Conn.Send].
type Reply struct {
	// Sent is a moment before the statement was written. It is zero if it was never queued.
	Sent time.Time

	done chan struct{}
	rows []Row
	err  error
}

// Done is closed when the reply is complete or the connection has ended.
func (r *Reply) Done() <-chan struct{} { return r.done }

// Rows waits for the reply. A failed statement returns the rows that preceded the error.
// The end of ctx stops only the wait.
func (r *Reply) Rows(ctx context.Context) ([]Row, error) {
	select {
	case <-r.done:
		return r.rows, r.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// Wait waits for the reply and discards its rows.
func (r *Reply) Wait(ctx context.Context) error {
	_, err := r.Rows(ctx)
	return err
}

// Scan waits for the reply and scans its last row, even if an error followed that row.
func (r *Reply) Scan(ctx context.Context, dest ...any) error {
	rows, err := r.Rows(ctx)
	scanErr := ErrUnexpectedReply
	if len(rows) > 0 {
		scanErr = rows[len(rows)-1].Scan(dest...)
	}
	if err != nil {
		return err
	}
	return scanErr
}

// Row is a row in text format. NULL is the empty string.
type Row []string

// Scan copies the columns into a *string, *bool or *int64 each. It skips NULL columns.
func (row Row) Scan(dest ...any) (err error) {
	if len(row) != len(dest) {
		return ErrUnexpectedReply
	}
	for i, text := range row {
		if text == "" {
			continue
		}
		switch to := dest[i].(type) {
		case *string:
			*to = text
		case *bool:
			*to, err = strconv.ParseBool(text)
		case *int64:
			*to, err = strconv.ParseInt(text, 10, 64)
		default:
			err = fmt.Errorf("cannot scan into %T", to)
		}
		if err != nil {
			return fmt.Errorf("%w: %w", ErrUnexpectedReply, err)
		}
	}
	return nil
}

// SQLSTATE codes that callers act on.
const (
	ProtocolViolation     = "08P01"
	DivisionByZero        = "22012"
	UniqueViolation       = "23505"
	UnknownStatement      = "26000"
	InsufficientPrivilege = "42501"
	UndefinedObject       = "42704"
	UndefinedTable        = "42P01"
	DuplicateTable        = "42P07"
	TooManyConnections    = "53300"
	LockNotAvailable      = "55P03"
	QueryCanceled         = "57014"
)

// Code returns the SQLSTATE in err, or "". It also understands database/sql drivers other than pgx.
func Code(err error) string {
	if coded, ok := errors.AsType[sqlStater](err); ok {
		return coded.SQLState()
	}
	return ""
}

type sqlStater interface {
	error
	SQLState() string
}

var _ sqlStater = (*pgconn.PgError)(nil)
