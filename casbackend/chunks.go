package casbackend

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/locker/locker"
)

// chunks implements locker.RecordStore on a plain Store, in the labels of leases that never end.
//
// Each record has a head. A value that does not fit there is split into chunks, in one of two banks.
// The head names the bank in use, and a write goes to the other:
//
//  1. Read the head, and then the versions of the chunks to replace.
//  2. Rewrite the head. Any earlier writer can now no longer commit.
//  3. Replace the chunks, if they still have the versions of step 1.
//  4. Commit by making the head name their bank.
//
// A delayed writer cannot damage a committed value, because it expects versions from before step 3.
type chunks struct{ *Backend }

const (
	recordPrefix = "locker-record-7mq4xw2k/"
	forever      = 100 * 365 * 24 * time.Hour
	chunkSize    = locker.MaxHolderLength / 4 * 3 // in base64
	inlineSize   = 700                            // leaves room for the head's other fields
)

var errReserved = errors.New("keys that start with " + recordPrefix + " are reserved for records")

func isReserved(key string) bool { return strings.HasPrefix(key, recordPrefix) }

// head is stored as JSON. The ID of its lease is that of the chunks in use.
type head struct {
	Fence  uint64 `json:"f"`
	Seq    uint64 `json:"s"`
	Value  []byte `json:"v,omitempty"`
	Bank   int    `json:"b,omitempty"`
	Chunks int    `json:"c,omitempty"`
	Extent int    `json:"e,omitempty"` // the most chunks that a bank may have

	entry Entry
}

func (h *head) chunkKeys(bank, n int) []string {
	keys := make([]string, n)
	for i := range keys {
		keys[i] = fmt.Sprintf("%s-%d-%d", h.entry.Key, bank, i)
	}
	return keys
}

// withHead calls f with the key's head, and starts over after a conflict.
func (c chunks) withHead(ctx context.Context, key string, f func(context.Context, *head) error) error {
	key = fmt.Sprintf("%s%x", recordPrefix, sha256.Sum256([]byte(key)))
	return c.update(ctx, key, func(ctx context.Context, e Entry) error {
		h := head{entry: e}
		h.entry.Key = key
		if e.TTL > 0 { // otherwise there is no record, or it was deleted
			if err := json.Unmarshal([]byte(e.Holder), &h); err != nil {
				return fmt.Errorf("the stored record is damaged: %w", err)
			}
		}
		return f(ctx, &h)
	})
}

func (c chunks) saveHead(ctx context.Context, h *head) error {
	label, _ := json.Marshal(h) // numbers and bytes cannot fail
	return c.replace(ctx, &h.entry, Record{ID: h.entry.ID, Holder: string(label), TTL: forever})
}

// replace writes rec over e. The token is never the fence, which would end up in a Deleter's floor.
func (c chunks) replace(ctx context.Context, e *Entry, rec Record) (err error) {
	rec.Token = e.nextToken()
	e.Version, err = c.put(ctx, e.Key, e.Version, rec)
	return err
}

func (c chunks) getAll(ctx context.Context, keys []string) ([]Entry, error) {
	entries := make([]Entry, len(keys))
	return entries, inParallel(len(keys), func(i int) (err error) {
		entries[i], err = c.get(ctx, keys[i])
		entries[i].Key = keys[i]
		return err
	})
}

// load returns the head's record, or ErrConflict if its chunks have been replaced since.
func (c chunks) load(ctx context.Context, key string, h *head) (locker.Record, error) {
	rec := locker.Record{Key: key, Value: slices.Clone(h.Value), Token: h.Fence, Seq: h.Seq}
	entries, err := c.getAll(ctx, h.chunkKeys(h.Bank, h.Chunks))
	for i := 0; err == nil && i < len(entries); i++ {
		if entries[i].ID != h.entry.ID {
			return rec, ErrConflict
		}
		rec.Value, err = base64.StdEncoding.AppendDecode(rec.Value, []byte(entries[i].Holder))
	}
	return rec, err
}

func (c chunks) ClaimRecord(ctx context.Context, key string, token uint64) (rec locker.Record, err error) {
	err = c.withHead(ctx, key, func(ctx context.Context, h *head) (err error) {
		if h.Fence > token {
			return locker.ErrStaleToken
		}
		rec, err = c.load(ctx, key, h)
		if err != nil {
			return err
		}
		if h.Fence == token { // a repeated claim
			return nil
		}
		h.Fence = token
		h.Seq = 0
		rec.Token = token
		rec.Seq = 0
		return c.saveHead(ctx, h)
	})
	return rec, err
}

func (c chunks) ReadRecord(ctx context.Context, key string) (rec locker.Record, err error) {
	err = c.withHead(ctx, key, func(ctx context.Context, h *head) (err error) {
		rec, err = c.load(ctx, key, h)
		return err
	})
	return rec, err
}

func (c chunks) WriteRecord(ctx context.Context, rec locker.Record) error {
	return c.withHead(ctx, rec.Key, func(ctx context.Context, h *head) error {
		if h.Fence != rec.Token || h.Seq > rec.Seq {
			return locker.ErrStaleToken
		}
		if len(rec.Value) > inlineSize {
			return c.writeChunks(ctx, h, rec)
		}
		h.Seq = rec.Seq
		h.Value = rec.Value
		h.Chunks = 0
		return c.saveHead(ctx, h)
	})
}

// writeChunks saves a value that does not fit in the head. It follows the four steps of [chunks].
func (c chunks) writeChunks(ctx context.Context, h *head, rec locker.Record) error {
	parts := slices.Collect(slices.Chunk(rec.Value, chunkSize))
	spareBank := 1 - h.Bank
	id := rand.Text()
	entries, err := c.getAll(ctx, h.chunkKeys(spareBank, len(parts)))
	if err != nil {
		return err
	}

	h.Extent = max(h.Extent, len(parts))
	if err := c.saveHead(ctx, h); err != nil {
		return err
	}

	err = inParallel(len(parts), func(i int) error {
		label := base64.StdEncoding.EncodeToString(parts[i])
		return c.replace(ctx, &entries[i], Record{ID: id, Holder: label, TTL: forever})
	})
	if err != nil {
		return err
	}

	h.Seq = rec.Seq
	h.Value = nil
	h.Bank = spareBank
	h.Chunks = len(parts)
	h.entry.ID = id
	return c.saveHead(ctx, h)
}

// DeleteRecord follows the steps of a write. It keeps an empty head until the chunks are released,
// so that a repeated call can finish the work.
func (c chunks) DeleteRecord(ctx context.Context, key string) error {
	return c.withHead(ctx, key, func(ctx context.Context, h *head) error {
		bothBanks := slices.Concat(h.chunkKeys(0, h.Extent), h.chunkKeys(1, h.Extent))
		entries, err := c.getAll(ctx, bothBanks)
		if err != nil {
			return err
		}
		if h.entry.TTL == 0 { // there is no record
			return nil
		}
		*h = head{Extent: h.Extent, entry: h.entry}
		if err := c.saveHead(ctx, h); err != nil {
			return err
		}
		release := func(e *Entry) error {
			if e.TTL == 0 {
				return nil
			}
			if err := c.replace(ctx, e, Record{}); !errors.Is(err, ErrConflict) {
				return err
			}
			return nil // a new record is using it
		}
		if err := inParallel(len(entries), func(i int) error { return release(&entries[i]) }); err != nil {
			return err
		}
		return release(&h.entry)
	})
}

// maxParallel is half of a Limiter's otherPlaces, so that one call leaves room for acquires.
const maxParallel = 4

// inParallel calls f for 0 to n-1, a few at a time, and returns one of the errors.
func inParallel(n int, f func(int) error) error {
	errs := make([]error, min(n, maxParallel))
	var workers sync.WaitGroup
	for w := range errs {
		workers.Go(func() {
			for i := w; i < n && errs[w] == nil; i += len(errs) {
				errs[w] = f(i)
			}
		})
	}
	workers.Wait()
	return cmp.Or(errs...)
}
