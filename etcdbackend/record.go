package etcdbackend

import (
	"cmp"
	"context"

	"github.com/locker/locker"
)

var _ locker.RecordStore = (*Backend)(nil)

// ClaimRecord implements [locker.RecordStore].
func (b *Backend) ClaimRecord(ctx context.Context, key string, token uint64) (rec locker.Record, err error) {
	err = b.doRecord(ctx, "claim record", locker.Record{Key: key, Token: token}, func(ctx context.Context) error {
		rec, err = b.queues.ClaimRecord(ctx, key, token)
		return err
	})
	return rec, err
}

// WriteRecord implements [locker.RecordStore].
func (b *Backend) WriteRecord(ctx context.Context, rec locker.Record) error {
	return b.doRecord(ctx, "write record", rec, func(ctx context.Context) error {
		return b.queues.WriteRecord(ctx, rec)
	})
}

// ReadRecord implements [locker.RecordStore].
func (b *Backend) ReadRecord(ctx context.Context, key string) (rec locker.Record, err error) {
	err = b.doRecord(ctx, "read record", locker.Record{Key: key, Token: 1}, func(ctx context.Context) error {
		rec, err = b.queues.ReadRecord(ctx, key)
		return err
	})
	return rec, err
}

// DeleteRecord implements [locker.RecordStore].
func (b *Backend) DeleteRecord(ctx context.Context, key string) error {
	return b.doRecord(ctx, "delete record", locker.Record{Key: key, Token: 1}, func(ctx context.Context) error {
		return b.queues.DeleteRecord(ctx, key)
	})
}

// doRecord runs body unless rec is invalid or the endpoints belong to two clusters.
func (b *Backend) doRecord(ctx context.Context, op string, rec locker.Record, body func(context.Context) error) error {
	return b.do(ctx, op, rec.Key, func(ctx context.Context) error {
		if err := cmp.Or(rec.Validate(), b.conn.Mixed()); err != nil {
			return err
		}
		return body(ctx)
	})
}
