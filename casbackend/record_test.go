package casbackend

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
)

func TestRecords(t *testing.T) {
	run(t, func(f fixture) {
		const token = 1 << 53
		ctx, b := f.Context(), f.rival
		f.want(b.WriteRecord(ctx, locker.Record{Key: "k", Token: 1}), locker.ErrStaleToken)
		_, err := b.ClaimRecord(ctx, "k", token)
		f.want(err, nil)
		for _, size := range []int{locker.MaxRecordSize, inlineSize, inlineSize + 1, 0, locker.MaxRecordSize} {
			want := locker.Record{Key: "k", Token: token, Seq: token, Value: bytes.Repeat([]byte{byte(size), 0xff}, size)[:size]}
			f.want(b.WriteRecord(ctx, want), nil)
			time.Sleep(30 * 24 * time.Hour)
			got, err := b.ClaimRecord(ctx, "k", token)
			if f.want(err, nil); got.Seq != want.Seq || !bytes.Equal(got.Value, want.Value) {
				f.Errorf("got %d bytes and seq %d, want %d and %d", len(got.Value), got.Seq, size, want.Seq)
			}
			for _, e := range f.store.all() {
				f.want(locker.Request{Key: e.Key, ID: "id", Holder: e.Holder, TTL: time.Second}.Validate(), nil)
			}
		}
		_, err = b.ClaimRecord(ctx, "k", token-1)
		f.want(err, locker.ErrStaleToken)
		f.want(b.WriteRecord(ctx, locker.Record{Key: "k", Token: token}), locker.ErrStaleToken)
		for held, err := range b.List(ctx) {
			f.Fatalf("List returned %+v, %v", held, err)
		}
		_, err = b.Acquire(ctx, request(f.store.all()[0].Key))
		f.want(err, errReserved)

		f.want(b.DeleteRecord(ctx, "k"), nil)
		f.awaitDeletion()
		if f.store.floor >= token {
			f.Error("the fence raised the floor")
		}
	})
}

// erratic delays requests at random, and delivers some writes long after they have failed.
type erratic struct {
	Store
	mu   sync.Mutex
	rand *rand.Rand
	late sync.WaitGroup
}

func (s *erratic) n(n int) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.rand.IntN(n)
}

func (s *erratic) Get(ctx context.Context, key string) (Entry, error) {
	time.Sleep(time.Millisecond << s.n(8))
	return s.Store.Get(ctx, key)
}

func (s *erratic) Put(ctx context.Context, key string, old Version, rec Record) (Version, error) {
	if s.n(10) == 0 {
		s.late.Go(func() {
			time.Sleep(time.Duration(s.n(1000)) * time.Millisecond)
			_, _ = s.Store.Put(ctx, key, old, rec)
		})
		return "", io.EOF
	}
	time.Sleep(time.Millisecond << s.n(8))
	return s.Store.Put(ctx, key, old, rec)
}

// Each value consists of its sequence number, so a reader can tell if writes were mixed.
func TestConcurrentWritesKeepRecordWhole(t *testing.T) {
	for seed := range uint64(10) {
		run(t, func(f fixture) {
			store := &erratic{Store: f.store, rand: rand.New(rand.NewPCG(seed, 0))}
			b, written := f.open(store), 0
			_, err := f.rival.ClaimRecord(f.Context(), "k", 1)
			f.want(err, nil)
			for seq := range byte(100) {
				store.late.Go(func() {
					value := bytes.Repeat([]byte{seq}, 1000+int(seq%3)*chunkSize)
					err := b.WriteRecord(f.Context(), locker.Record{Key: "k", Token: 1, Seq: uint64(seq), Value: value})
					if err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, locker.ErrStaleToken) {
						f.Errorf("seed %d: %v", seed, err)
					}
				})
				time.Sleep(time.Duration(store.n(500)) * time.Millisecond)
				rec, err := f.rival.ReadRecord(f.Context(), "k")
				if err != nil || bytes.Count(rec.Value, []byte{byte(rec.Seq)}) != len(rec.Value) {
					f.Errorf("seed %d: record %d is mixed: %v", seed, rec.Seq, err)
				}
				written += len(rec.Value)
			}
			store.late.Wait()
			if n := len(f.store.all()); written == 0 || n > 9 {
				f.Errorf("seed %d: read %d bytes from %d entries", seed, written, n)
			}
		})
	}
}
