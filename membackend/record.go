package membackend

import (
	"bytes"
	"cmp"
	"context"
	"strings"

	"github.com/locker/locker"
)

var _ locker.RecordStore = (*Backend)(nil)

// ClaimRecord implements [locker.RecordStore].
func (b *Backend) ClaimRecord(ctx context.Context, key string, token uint64) (locker.Record, error) {
	if err := cmp.Or(locker.Record{Key: key, Token: token}.Validate(), b.ready(ctx)); err != nil {
		return locker.Record{}, failed("claim record", key, err)
	}
	b.store.mu.Lock()
	defer b.store.mu.Unlock()
	rec := b.store.records[key]
	switch {
	case rec.Token > token:
		return locker.Record{}, failed("claim record", key, locker.ErrStaleToken)
	case rec.Token < token:
		rec.Key, rec.Token, rec.Seq = strings.Clone(key), token, 0
		b.store.records[rec.Key] = rec
	}
	rec.Value = bytes.Clone(rec.Value)
	return rec, nil
}

// WriteRecord implements [locker.RecordStore].
func (b *Backend) WriteRecord(ctx context.Context, rec locker.Record) error {
	if err := cmp.Or(rec.Validate(), b.ready(ctx)); err != nil {
		return failed("write record", rec.Key, err)
	}
	b.store.mu.Lock()
	defer b.store.mu.Unlock()
	if old := b.store.records[rec.Key]; old.Token != rec.Token || old.Seq > rec.Seq {
		return failed("write record", rec.Key, locker.ErrStaleToken)
	}
	rec.Key = strings.Clone(rec.Key)
	rec.Value = bytes.Clone(rec.Value)
	b.store.records[rec.Key] = rec
	return nil
}

// ReadRecord implements [locker.RecordStore].
func (b *Backend) ReadRecord(ctx context.Context, key string) (locker.Record, error) {
	if err := cmp.Or(locker.Record{Key: key, Token: 1}.Validate(), b.ready(ctx)); err != nil {
		return locker.Record{}, failed("read record", key, err)
	}
	b.store.mu.Lock()
	defer b.store.mu.Unlock()
	rec := b.store.records[key]
	rec.Key, rec.Value = key, bytes.Clone(rec.Value)
	return rec, nil
}

// DeleteRecord implements [locker.RecordStore].
func (b *Backend) DeleteRecord(ctx context.Context, key string) error {
	if err := cmp.Or(locker.Record{Key: key, Token: 1}.Validate(), b.ready(ctx)); err != nil {
		return failed("delete record", key, err)
	}
	b.store.mu.Lock()
	defer b.store.mu.Unlock()
	delete(b.store.records, key)
	return nil
}
