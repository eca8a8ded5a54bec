package wire

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync/atomic"
)

// ErrUnexpectedReply reports a reply that cannot belong to the statement that was sent.
var ErrUnexpectedReply = errors.New("unexpected reply from the server")

// Reply is the future result of [Conn.Send].
type Reply struct {
	sql  string // until it is written
	sent atomic.Bool
	done chan struct{}
	rows []Row
	err  error
}

// Sent reports whether the statement may have reached the server.
func (r *Reply) Sent() bool { return r.sent.Load() }

// Done is closed when the reply is complete or the connection has ended.
func (r *Reply) Done() <-chan struct{} { return r.done }

// Complete reports whether Done is closed.
func (r *Reply) Complete() bool {
	select {
	case <-r.done:
		return true
	default:
		return false
	}
}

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
	ReadOnlyTransaction   = "25006"
	InsufficientPrivilege = "42501"
	UndefinedTable        = "42P01"
	DuplicateObject       = "42710"
	DuplicateTable        = "42P07"
	TooManyConnections    = "53300"
	LockNotAvailable      = "55P03"
	QueryCanceled         = "57014"
)
