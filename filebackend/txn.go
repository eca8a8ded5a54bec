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
// whole, so a held lock is read without it. A missing or damaged file is confirmed under the lock:
// not every file system renames atomically for readers, and on macOS a file that is being unlinked
// can read as empty (https://github.com/kopia/kopia/issues/299).
func (d *directory) readPath(ctx context.Context, path, key string) (*state, error) {
	s, err := load(path, key)
	missing := err == nil && s.Holder == nil
	if !missing && !isDamage(err) {
		return s, err
	}
	stripe := d.stripeOf(path)
	if isMissing(stripe.path) {
		return s, err // no update is running, and locking would create the directory
	}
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
	notify   []entry // requests that must read the state again
	onCommit func()  // if not nil, runs after the commit and before the stripe is unlocked
}

// update calls f with the state of key and returns its error. Before and after f, it hands a free
// or expired lock to the next waiters. Changes are committed even if f returns an error.
func (d *directory) update(ctx context.Context, key string, f func(*txn) error) error {
	return d.updateUnless(ctx, key, func() bool { return false }, f)
}

// expire hands off the lock of key if its lease has ended. All waiters may call it at once, so
// only the first one reads the queue.
func (d *directory) expire(ctx context.Context, key string) error {
	held := func() bool { return loadHolder(d.stateFile(key), key).heldAt(bootNow()) }
	return d.updateUnless(ctx, key, held, func(*txn) error { return nil })
}

// updateUnless is update, but does nothing if skip reports true under the stripe's lock.
func (d *directory) updateUnless(ctx context.Context, key string, skip func() bool, f func(*txn) error) error {
	path := d.stateFile(key)
	t := &txn{dir: d, path: path, stripe: d.stripeOf(path)}
	if err := t.stripe.lock(ctx); err != nil {
		return err
	}
	if skip() {
		t.stripe.unlock()
		return nil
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

// handOff removes expired leases, and grants the lock to the live waiters at the front of the queue
// that it admits.
func (t *txn) handOff(ctx context.Context) error {
	t.free(func(g grant) bool { return g.Until <= t.now })
	for t.canAdvance(t.dir) {
		next := t.Queue[0]
		t.Queue, t.dirty = t.Queue[1:], true
		if t.admits(next) && t.dir.alive(next) {
			t.notify = append(t.notify, next)
			if err := t.grant(ctx, next); err != nil {
				return err
			}
		}
	}
	return nil
}

// canAdvance reports whether the first waiter can be granted the lock, or is a dead writer that
// keeps new readers out.
func (s *state) canAdvance(d *directory) bool {
	return len(s.Queue) > 0 && (s.admits(s.Queue[0]) || s.readers() > 0 && !d.alive(s.Queue[0]))
}

// grant makes e a holder of a lock that admits it.
func (t *txn) grant(ctx context.Context, e entry) error {
	token, err := t.stripe.nextToken(ctx)
	if err != nil {
		return err
	}
	t.now = bootNow() // nextToken may have waited for the disk
	t.addGrant(grant{entry: e, Token: token, Since: time.Now().UnixMicro(), Until: t.now + e.TTL})
	t.dirty = true
	return nil
}

// renew extends the lease of a holder, and returns its new start.
func (t *txn) renew(id string, ttl time.Duration) time.Time {
	g := t.grantOf(id)
	g.TTL, g.Until = ttl, t.now+ttl
	t.setGrants(t.grants())
	t.dirty = true
	return g.start()
}

// free removes the holders that match, and reports whether there were any.
func (t *txn) free(match func(grant) bool) bool {
	all := t.grants()
	kept := slices.DeleteFunc(all, match)
	if len(kept) == len(all) {
		return false
	}
	if len(kept) > 0 && len(t.Queue) > 0 && match(*t.Holder) {
		t.notify = append(t.notify, t.Queue[0]) // the lock now expires sooner than this waiter expects
	}
	t.setGrants(kept)
	t.dirty = true
	return true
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
