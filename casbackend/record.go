package casbackend

import (
	"context"
	"strings"

	"github.com/locker/locker"
)

var _ locker.RecordStore = (*Backend)(nil)

// ClaimRecord implements [locker.RecordStore].
//
// If the Store is itself a locker.RecordStore, the Backend uses those methods. Otherwise it keeps
// records among the leases, under keys that start with "locker-record-" and a fixed random string.
// A call then takes up to two requests for a value of up to 700 bytes, and about two more for each
// 768 bytes of a larger one.
func (b *Backend) ClaimRecord(ctx context.Context, key string, token uint64) (rec locker.Record, err error) {
	key = strings.Clone(key)
	err = b.callRecords(ctx, "claim record", locker.Record{Key: key, Token: token}, func(ctx context.Context) (err error) {
		rec, err = b.records.ClaimRecord(ctx, key, token)
		return err
	})
	return rec, err
}

// WriteRecord implements [locker.RecordStore].
func (b *Backend) WriteRecord(ctx context.Context, rec locker.Record) error {
	rec.Key = strings.Clone(rec.Key)
	return b.callRecords(ctx, "write record", rec, func(ctx context.Context) error { return b.records.WriteRecord(ctx, rec) })
}

// ReadRecord implements [locker.RecordStore].
func (b *Backend) ReadRecord(ctx context.Context, key string) (rec locker.Record, err error) {
	key = strings.Clone(key)
	err = b.callRecords(ctx, "read record", locker.Record{Key: key, Token: 1}, func(ctx context.Context) (err error) {
		rec, err = b.records.ReadRecord(ctx, key)
		return err
	})
	return rec, err
}

// DeleteRecord implements [locker.RecordStore].
func (b *Backend) DeleteRecord(ctx context.Context, key string) error {
	key = strings.Clone(key)
	return b.callRecords(ctx, "delete record", locker.Record{Key: key, Token: 1}, func(ctx context.Context) error {
		return b.records.DeleteRecord(ctx, key)
	})
}

// recordTimeout limits a call for a record. It leaves time for a second attempt.
const recordTimeout = 2 * attemptTimeout

// callRecords validates rec and calls f. A method that takes no token passes 1, which is always valid.
func (b *Backend) callRecords(ctx context.Context, op string, rec locker.Record, f func(context.Context) error) error {
	return b.call(ctx, op, rec.Key, func(ctx context.Context) error {
		if err := rec.Validate(); err != nil {
			return err
		}
		return within(ctx, recordTimeout, f)
	})
}
