package filebackend

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/locker/locker"
)

var _ locker.RecordStore = (*Backend)(nil)

// recordHeader starts a record file. It has the fence, the sequence number and the value's CRC-32.
const recordHeader = "locker-record 1 %d %d %08x\n"

// ClaimRecord implements [locker.RecordStore].
func (b *Backend) ClaimRecord(ctx context.Context, key string, token uint64) (rec locker.Record, err error) {
	err = b.updateRecord(ctx, "claim record", locker.Record{Key: key, Token: token}, func(path string) (err error) {
		switch rec, err = loadRecord(path, key); {
		case err != nil || rec.Token == token:
			return err
		case rec.Token > token:
			return locker.ErrStaleToken
		}
		rec.Token, rec.Seq = token, 0
		return b.dir.storeRecord(path, rec)
	})
	if err != nil {
		return locker.Record{}, err
	}
	return rec, nil
}

// WriteRecord implements [locker.RecordStore].
func (b *Backend) WriteRecord(ctx context.Context, rec locker.Record) error {
	return b.updateRecord(ctx, "write record", rec, func(path string) error {
		switch old, err := loadRecord(path, rec.Key); {
		case err != nil:
			return err
		case old.Token != rec.Token || old.Seq > rec.Seq:
			return locker.ErrStaleToken
		}
		return b.dir.storeRecord(path, rec)
	})
}

// ReadRecord implements [locker.RecordStore].
func (b *Backend) ReadRecord(ctx context.Context, key string) (rec locker.Record, err error) {
	err = b.call(ctx, "read record", key, func(context.Context) (err error) {
		if err = (locker.Record{Key: key, Token: 1}).Validate(); err == nil {
			rec, err = loadRecord(b.dir.recordFile(key), key)
		}
		return err
	})
	return rec, err
}

// DeleteRecord implements [locker.RecordStore]. It also deletes a damaged record.
func (b *Backend) DeleteRecord(ctx context.Context, key string) error {
	return b.updateRecord(ctx, "delete record", locker.Record{Key: key, Token: 1}, func(path string) error {
		if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return syncDir(filepath.Dir(path))
	})
}

// updateRecord validates rec, and calls update with its path while it holds that record's own file
// lock. Waiting for the disk therefore delays neither other records nor any lease.
func (b *Backend) updateRecord(ctx context.Context, op string, rec locker.Record, update func(path string) error) error {
	return b.call(ctx, op, rec.Key, func(ctx context.Context) error {
		if err := rec.Validate(); err != nil {
			return err
		}
		path := b.dir.recordFile(rec.Key)
		if err := b.dir.makeRecordDir(filepath.Dir(path)); err != nil {
			return err
		}
		lock, err := b.dir.openPermanent(path + ".lock")
		if err != nil {
			return err
		}
		defer lock.Close() // releases the flock
		if err := pollLock(ctx, lock.Name(), 20*time.Millisecond, func() (bool, error) { return flock(lock) }); err != nil {
			return err
		}
		return update(path)
	})
}

// recordFile is outside the boot directory, so that it survives a reboot.
func (d *directory) recordFile(key string) string {
	return filepath.Join(d.path, "records", strings.TrimSuffix(fileOf(key), stateSuffix))
}

func (d *directory) makeRecordDir(path string) error {
	switch info, err := os.Lstat(path); {
	case err == nil && info.IsDir():
		return nil
	case err == nil:
		return fmt.Errorf("%s is not a directory; remove it", path)
	}
	if err := d.prepare(); err != nil {
		return err
	}
	if err := d.makeShared(path); err != nil {
		return err
	}
	return errors.Join(syncDir(d.path), syncDir(filepath.Dir(d.path)))
}

func loadRecord(path, key string) (locker.Record, error) {
	rec := locker.Record{Key: key}
	data, err := readFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return rec, nil
	}
	if err != nil {
		return rec, err
	}
	header, value, _ := bytes.Cut(data, []byte{'\n'})
	var sum uint32
	if _, err := fmt.Sscanf(string(header)+"\n", recordHeader, &rec.Token, &rec.Seq, &sum); err != nil || sum != crc32.ChecksumIEEE(value) {
		return locker.Record{}, fmt.Errorf("record file %s is damaged or has a newer format; delete it to start over", path)
	}
	rec.Value = value
	return rec, nil
}

func (d *directory) storeRecord(path string, rec locker.Record) error {
	temp := path + tempSuffix
	_ = os.Remove(temp) // left by a killed process
	file, err := d.create(temp, os.O_WRONLY|os.O_TRUNC)
	if err != nil {
		return err
	}
	header := fmt.Appendf(nil, recordHeader, rec.Token, rec.Seq, crc32.ChecksumIEEE(rec.Value))
	return replaceDurably(path, file, append(header, rec.Value...))
}
