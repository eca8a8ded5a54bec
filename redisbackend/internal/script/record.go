package script

import (
	"strconv"

	"github.com/locker/locker"
)

var recordScript = assemble("calls", "record")

// RecordOp is a method of [locker.RecordStore].
type RecordOp string

// The operations on a record.
const (
	Claim  RecordOp = "claim"
	Write  RecordOp = "write"
	Read   RecordOp = "read"
	Delete RecordOp = "delete"
)

// Record runs op on the record of rec.Key. It replies OK or Stale; see [Reply.Record].
func (s *Store) Record(op RecordOp, rec locker.Record) Call {
	token, seq := strconv.FormatUint(rec.Token, 10), strconv.FormatUint(rec.Seq, 10)
	return Call{
		Script: recordScript, Keys: []string{s.StateKey(rec.Key) + ":record"},
		Priority: Normal, NeedsReplicas: op != Read,
		store: s, args: []string{"", string(op), token, seq, string(rec.Value)}, alone: true,
	}
}

// Record returns the record in the reply to Claim or Read.
func (r Reply) Record(key string) locker.Record {
	rec := locker.Record{Key: key, Token: r.Token}
	rec.Seq, _ = strconv.ParseUint(r.ID, 10, 64)
	if r.Label != "" {
		rec.Value = []byte(r.Label)
	}
	return rec
}
