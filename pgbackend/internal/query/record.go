package query

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/locker/locker/internal/backend/pgcommit"
	"github.com/locker/locker/internal/backend/pgrecord"
)

// Records builds the statements for the records of one prefix.
type Records struct {
	Table  string // quoted
	prefix string
}

// RecordsBeside returns the Records in the table locker_records of the sequence's schema. The name
// must have passed [ParseSequence].
func RecordsBeside(sequence, prefix string) Records {
	r := Records{Table: "locker_records", prefix: prefix}
	if schema, _, ok := strings.Cut(sequence, "."); ok {
		r.Table = pgx.Identifier{schema}.Sanitize() + "." + r.Table
	}
	return r
}

// templates has the table as $0, so that bind never scans the table's name for parameters.
var templates = pgrecord.New("$0", pgcommit.Durable)

// recordSettings bounds the wait for locks, and makes a value's text `\x` and hexadecimal digits.
const recordSettings = "SET LOCAL lock_timeout = 2000; SET LOCAL bytea_output = hex; "

// bind replaces the parameters with literals, because the simple protocol has no others.
func (r Records) bind(template, key string, token, seq uint64, value []byte) string {
	return recordSettings + strings.NewReplacer(
		"$0", r.Table,
		"$1", literal(r.prefix),
		"$2", fmt.Sprintf("decode('%x', 'hex')", key),
		"$3", strconv.FormatUint(token, 10),
		"$4", strconv.FormatUint(seq, 10),
		"$5", fmt.Sprintf("decode('%x', 'hex')", value),
	).Replace(template)
}

// Definition is the table's definition on one line, for an administrator to run.
func (r Records) Definition() string {
	return strings.Replace(strings.Join(strings.Fields(templates.Create), " "), "$0", r.Table, 1)
}

// Create creates the table.
func (r Records) Create() string { return recordSettings + r.Definition() }

// Claim returns the token, seq and value, or no row if the fence is higher.
func (r Records) Claim(key string, token uint64) string {
	return r.bind(templates.Claim, key, token, 0, nil)
}

// Write returns a row unless the write is stale.
func (r Records) Write(key string, token, seq uint64, value []byte) string {
	return r.bind(templates.Write, key, token, seq, value) + " RETURNING true"
}

// WriteTx is for the caller's driver. It keeps the parameters of [pgrecord.Statements].
func (r Records) WriteTx() string { return strings.Replace(templates.WriteTx, "$0", r.Table, 1) }

// Read returns the token, seq and value, or no row.
func (r Records) Read(key string) string { return r.bind(templates.Read, key, 0, 0, nil) }

// Delete deletes a record.
func (r Records) Delete(key string) string { return r.bind(templates.Delete, key, 0, 0, nil) }
