package filebackend

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"slices"
	"strings"
	"time"
)

// read returns a recent state of key.
func (d *directory) read(ctx context.Context, key string) (*state, error) {
	return d.readPath(ctx, d.stateFile(key), key)
}

// readPath is [load] for callers that do not hold the stripe's lock. State files are replaced
// whole, so it rarely needs that lock. But on macOS a file that is being unlinked can read as empty
// (https://github.com/kopia/kopia/issues/299), so it confirms damage under the lock.
func (d *directory) readPath(ctx context.Context, path, key string) (*state, error) {
	if s, err := load(path, key); !isDamage(err) {
		return s, err
	}
	stripe := d.stripeOf(path)
	if err := stripe.lock(ctx); err != nil {
		return nil, err
	}
	defer stripe.unlock()
	return load(path, key)
}

// txn is one atomic update of one lock's state, made under the lock of its stripe.
type txn struct {
	*state
	dir      *directory
	path     string
	stripe   *lockFile
	now      time.Duration // on the boot clock
	dirty    bool
	notify   []entry // requests that were granted or revoked
	onCommit func()  // if not nil, runs after the commit and before the stripe is unlocked
}

// update calls f with the state of key and returns its error. Before and after f, it hands a free
// or expired lock to the next waiter. Changes are committed even if f returns an error.
func (d *directory) update(ctx context.Context, key string, f func(*txn) error) error {
	path := d.stateFile(key)
	t := &txn{dir: d, path: path, stripe: d.stripeOf(path)}
	if err := t.stripe.lock(ctx); err != nil {
		return err
	}
	committed, err := t.run(ctx, key, f)
	t.stripe.unlock()
	if committed {
		for _, e := range t.notify {
			d.notify(e)
		}
	}
	return err
}

func (t *txn) run(ctx context.Context, key string, f func(*txn) error) (committed bool, err error) {
	if t.state, err = load(t.path, key); err != nil {
		return false, err
	}
	t.now = bootNow()
	if err := t.handOff(ctx); err != nil {
		return false, err
	}
	result := f(t)
	if err := t.handOff(ctx); err != nil {
		return false, err
	}
	if err := t.commit(); err != nil {
		return false, err
	}
	if t.onCommit != nil {
		t.onCommit()
	}
	return true, result
}

// commit replaces or removes the state file. It needs no fsync: the page cache survives a crash of
// the process, and the file is ignored after a reboot.
func (t *txn) commit() error {
	if !t.dirty {
		return nil
	}
	if t.Holder == nil {
		if err := os.Remove(t.path); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	}
	data, err := t.encode()
	if err != nil {
		return err
	}
	temp := strings.TrimSuffix(t.path, stateSuffix) + tempSuffix
	_ = os.Remove(temp) // a leftover may be a former state file that a reader still has open
	if err := t.dir.writeFile(temp, data); err != nil {
		_ = os.Remove(temp)
		return err
	}
	return replaceFile(temp, t.path)
}

// handOff grants a free or expired lock to the first live waiter.
func (t *txn) handOff(ctx context.Context) error {
	if t.heldAt(t.now) {
		return nil
	}
	if t.Holder != nil {
		t.free()
	}
	for len(t.Queue) > 0 {
		next := t.Queue[0]
		t.Queue = t.Queue[1:]
		if t.dir.alive(next) {
			t.notify = append(t.notify, next)
			return t.grant(ctx, next)
		}
	}
	return nil
}

// grant makes e the holder of a free lock.
func (t *txn) grant(ctx context.Context, e entry) error {
	token, err := t.stripe.nextToken(ctx)
	if err != nil {
		return err
	}
	t.now = bootNow() // nextToken may have waited for the disk
	t.Holder = &grant{entry: e, Token: token, Since: time.Now().UnixMicro()}
	t.renew(e.TTL)
	return nil
}

func (t *txn) renew(ttl time.Duration) {
	t.Holder.TTL, t.Holder.Until = ttl, t.now+ttl
	t.dirty = true
}

func (t *txn) free() {
	t.Holder = nil
	t.dirty = true
}

// enqueue appends e to the queue, unless it is already there.
func (t *txn) enqueue(e entry) {
	if t.index(e.ID) < 0 {
		t.Queue = append(t.Queue, e)
		t.dirty = true
	}
}

// dequeue removes a waiter and reports whether it was queued.
func (t *txn) dequeue(id string) bool {
	i := t.index(id)
	if i < 0 {
		return false
	}
	t.Queue = slices.Delete(t.Queue, i, i+1)
	t.dirty = true
	return true
}
