package redisbackend

import (
	"context"
	"errors"
	"fmt"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/redisbackend/internal/script"
)

var (
	_ locker.RecordStore = (*Backend)(nil)
	_ locker.RecordStore = (*Redlock)(nil)
)

// ClaimRecord implements [locker.RecordStore]. Like a grant, a change to a record counts only when
// [Options.Replicas] have confirmed it.
func (b *Backend) ClaimRecord(ctx context.Context, key string, token uint64) (locker.Record, error) {
	return b.record(ctx, script.Claim, locker.Record{Key: key, Token: token})
}

// WriteRecord implements [locker.RecordStore].
func (b *Backend) WriteRecord(ctx context.Context, rec locker.Record) error {
	_, err := b.record(ctx, script.Write, rec)
	return err
}

// ReadRecord implements [locker.RecordStore].
func (b *Backend) ReadRecord(ctx context.Context, key string) (locker.Record, error) {
	return b.record(ctx, script.Read, locker.Record{Key: key, Token: 1})
}

// DeleteRecord implements [locker.RecordStore].
func (b *Backend) DeleteRecord(ctx context.Context, key string) error {
	_, err := b.record(ctx, script.Delete, locker.Record{Key: key, Token: 1})
	return err
}

func (b *Backend) record(ctx context.Context, op script.RecordOp, rec locker.Record) (stored locker.Record, err error) {
	err = b.core.run(ctx, string(op)+" record", rec.Key, func(ctx context.Context) error {
		if err := rec.Validate(); err != nil {
			return err
		}
		res, err := b.do(ctx, b.core.store.Record(op, rec))
		switch {
		case err != nil:
			return err
		case res.Status != script.OK:
			return locker.ErrStaleToken
		}
		stored = res.Record(rec.Key)
		return nil
	})
	return stored, err
}

func noRecords(op script.RecordOp, key string) error {
	return backend.Wrap(redlockName, string(op)+" record", key,
		fmt.Errorf("%w: Redlock keeps no records; use another backend for them", errors.ErrUnsupported))
}

// ClaimRecord returns an error matching [errors.ErrUnsupported]: any Redlock server may lose its data.
func (*Redlock) ClaimRecord(_ context.Context, key string, _ uint64) (locker.Record, error) {
	return locker.Record{}, noRecords(script.Claim, key)
}

// WriteRecord returns an error matching [errors.ErrUnsupported].
func (*Redlock) WriteRecord(_ context.Context, rec locker.Record) error {
	return noRecords(script.Write, rec.Key)
}

// ReadRecord returns an error matching [errors.ErrUnsupported].
func (*Redlock) ReadRecord(_ context.Context, key string) (locker.Record, error) {
	return locker.Record{}, noRecords(script.Read, key)
}

// DeleteRecord returns an error matching [errors.ErrUnsupported].
func (*Redlock) DeleteRecord(_ context.Context, key string) error {
	return noRecords(script.Delete, key)
}
