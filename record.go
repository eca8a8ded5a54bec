package locker

import (
	"context"
	"errors"
	"fmt"
)

// MaxRecordSize is the most bytes that the value of a [Record] can have.
const MaxRecordSize = 64 << 10

// maxExactInteger is the limit up to which a float64, and so Lua and JSON, holds every integer.
const maxExactInteger = 1 << 53

// Record is for backend authors. It is a small durable value that belongs to a key and is fenced by
// the key's tokens. Package job keeps the history and the checkpoint of a job in one. Fields may be
// added.
type Record struct {
	Key   string
	Value []byte // any bytes; empty until the first write
	// Token is the fence: the highest token that has claimed the record.
	Token uint64
	// Seq orders the writes of one token, so that a delayed write cannot replace a later one. It is
	// at most 2^53.
	Seq uint64
}

// Validate returns an error if r cannot be stored. A [RecordStore] calls it before it sends a request.
func (r Record) Validate() error {
	switch {
	case r.Token == 0 || r.Token > maxExactInteger:
		return fmt.Errorf("invalid token %d", r.Token)
	case r.Seq > maxExactInteger:
		return errors.New("the sequence number exceeds 2^53")
	case len(r.Value) > MaxRecordSize:
		return fmt.Errorf("the record has %d bytes: the limit is %d", len(r.Value), MaxRecordSize)
	}
	return checkKey(r.Key)
}

// RecordStore is for backend authors. It is an optional interface for a [Locker] that can keep one
// [Record] for each key. Package job uses it, and finds it with [As]. If the server's topology
// cannot keep records, the methods return an error matching [errors.ErrUnsupported]. Contexts and
// errors follow the rules of Locker.
//
// Each call MUST be atomic, and MUST see every call that succeeded before it began. A record MUST
// NOT expire, and MUST NOT affect or be affected by any lock: the tokens may come from another
// backend. It is as durable as the server's other data. A Locker whose records are never used MUST
// NOT create anything or need any permission for them.
type RecordStore interface {
	// ClaimRecord raises the fence of key's record to token and returns the record. It creates an
	// empty record if there is none. Raising the fence keeps Value and resets Seq to zero. If the
	// fence is already higher, ClaimRecord changes nothing and returns [ErrStaleToken].
	ClaimRecord(ctx context.Context, key string, token uint64) (Record, error)

	// WriteRecord stores rec if the record's fence equals rec.Token and its Seq does not exceed
	// rec.Seq. Otherwise, and if there is no record, it MUST change nothing and return
	// ErrStaleToken. Repeating a write is safe. After any other error the outcome is unknown.
	WriteRecord(ctx context.Context, rec Record) error

	// ReadRecord returns key's record and changes nothing. Token is zero if there is none.
	ReadRecord(ctx context.Context, key string) (Record, error)

	// DeleteRecord deletes key's record and its fence. It returns nil if there is none.
	DeleteRecord(ctx context.Context, key string) error
}

// Tx runs a statement in the caller's SQL transaction and returns the number of rows that it
// changed. The InTx functions of packages sqlbackend and pgbackend return one.
type Tx func(ctx context.Context, query string, args ...any) (rows int64, err error)

// TxRecordStore is for backend authors. It is a [RecordStore] in an SQL database, where a write can
// commit together with the caller's data.
type TxRecordStore interface {
	RecordStore

	// WriteRecordTx is like WriteRecord, but takes effect only if tx commits, and rec.Seq must
	// exceed the record's. Until the transaction ends, ClaimRecord MUST wait or fail, even with
	// the same token, and ReadRecord MUST NOT wait.
	WriteRecordTx(ctx context.Context, tx Tx, rec Record) error
}
