package job_test

import (
	"context"
	"errors"
	"testing"
	"time"
	"unsafe"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/job"
)

// request lends out its memory as Fiber does: the next request overwrites it.
type request struct{ buffers [][]byte }

func (r *request) bytes(text string) []byte {
	buffer := []byte(text)
	r.buffers = append(r.buffers, buffer)
	return buffer
}

func (r *request) string(text string) string { return unsafe.String(&r.bytes(text)[0], len(text)) }

func (r *request) end() {
	for _, buffer := range r.buffers {
		clear(buffer)
	}
}

// keyKeeper keeps the keys that it is given, as a store with a map or a queue does.
type keyKeeper struct {
	locker.RecordStore
	keys []string
}

func (k *keyKeeper) ReadRecord(ctx context.Context, key string) (locker.Record, error) {
	k.keys = append(k.keys, key)
	return k.RecordStore.ReadRecord(ctx, key)
}

func (k *keyKeeper) ClaimRecord(ctx context.Context, key string, token uint64) (locker.Record, error) {
	k.keys = append(k.keys, key)
	return k.RecordStore.ClaimRecord(ctx, key, token)
}

func (k *keyKeeper) DeleteRecord(ctx context.Context, key string) error {
	k.keys = append(k.keys, key)
	return k.RecordStore.DeleteRecord(ctx, key)
}

func TestStoreGetsACopyOfTheKey(t *testing.T) {
	for name, call := range map[string]func(context.Context, job.Job, *locker.Client) error{
		"Do":     func(ctx context.Context, j job.Job, c *locker.Client) error { return j.Do(ctx, c) },
		"Delete": func(ctx context.Context, j job.Job, c *locker.Client) error { return j.Delete(ctx, c) },
		"Status": func(ctx context.Context, j job.Job, c *locker.Client) error {
			_, err := j.Status(ctx, c)
			return err
		},
		"DoLocked": func(ctx context.Context, j job.Job, c *locker.Client) error {
			return c.Do(ctx, key, func(ctx context.Context, lock *locker.Lock) error { return j.DoLocked(ctx, c, lock) })
		},
	} {
		t.Run(name, func(t *testing.T) {
			onSite(t, func(t *testing.T, s *site) {
				var r request
				h := newHost(t, s.store, "host")
				records := &keyKeeper{RecordStore: h}
				servertest.Must(t, call(t.Context(), job.Job{Key: r.string(key), Work: succeed, Records: records}, h.client))
				r.end()
				equal(t, "the store's key", records.keys[0], key)
			})
		})
	}
}

func TestResultsOutliveTheCallersMemory(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		var r request
		var kept *job.Run
		client := newHost(t, s.store, "host").client
		j := job.Job{Key: r.string(key), Period: r.string("2026-12"), KeepCheckpoint: true}
		j.Work = func(ctx context.Context, run *job.Run) error {
			var inner request
			defer inner.end() // before the run's end writes the checkpoint again
			kept = run
			return run.Save(ctx, inner.bytes("page 7"))
		}
		servertest.Must(t, j.Do(t.Context(), client))
		period, err := j.PeriodAt(time.Now())
		servertest.Must(t, err)
		failures := map[string]error{
			"a skip":         j.Do(t.Context(), client),
			"a missing lock": j.DoLocked(t.Context(), client, nil),
			"missing work":   job.Job{Key: j.Key}.Do(t.Context(), client),
		}
		r.end()

		equal(t, "PeriodAt", period, "2026-12")
		equal(t, "Run.Period", kept.Period, "2026-12")
		equal(t, "Run.Lock.Key", kept.Lock.Key(), key)
		equal(t, "the checkpoint", string(s.status().Checkpoint), "page 7")
		for name, err := range failures {
			if e, ok := errors.AsType[*locker.Error](err); !ok || e.Key != key {
				t.Errorf("the error for %s is %q", name, err)
			}
		}
	})
}
