package filebackend

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"github.com/locker/locker/internal/pace"
)

// lockFile is a mutex across processes: a permanent file, locked with flock(2).
type lockFile struct {
	dir  *directory
	path string
	sem  chan struct{} // excludes this Backend's goroutines, which share one descriptor
	file *os.File      // guarded by sem; nil until first use
}

func newLockFile(d *directory, path string) *lockFile {
	return &lockFile{dir: d, path: path, sem: make(chan struct{}, 1)}
}

func (l *lockFile) lock(ctx context.Context) error {
	select {
	case l.sem <- struct{}{}:
	case <-ctx.Done():
		return busyError(ctx, l.path)
	}
	err := pollLock(ctx, l.path, 2*time.Millisecond, l.tryLock)
	if err != nil {
		<-l.sem
	}
	return err
}

// shortestHold is about how long a process keeps a file locked for a few system calls.
const shortestHold = 20 * time.Microsecond

// pollLock calls try, with backoff, until it locks the file at path. A blocking flock(2) could not
// be canceled, and the process that has the lock may be stopped.
func pollLock(ctx context.Context, path string, maxDelay time.Duration, try func() (bool, error)) error {
	backoff := pace.Backoff{Min: shortestHold, Max: maxDelay}
	for retry := 0; ; retry++ {
		if locked, err := try(); locked || err != nil {
			return err
		}
		if !pace.Sleep(ctx, backoff.Delay(retry)) {
			return busyError(ctx, path)
		}
	}
}

func busyError(ctx context.Context, path string) error {
	return fmt.Errorf("%w while another process had %s locked", ctx.Err(), path)
}

// tryLock locks the file without waiting. It reopens a deleted file, whose lock would not exclude
// processes that start later.
func (l *lockFile) tryLock() (bool, error) {
	for range 3 {
		if err := l.open(); err != nil {
			return false, err
		}
		if locked, err := flock(l.file); !locked || err != nil {
			return false, err
		}
		opened, err := l.file.Stat()
		if err != nil {
			return false, errors.Join(err, l.close())
		}
		if current, err := os.Stat(l.path); err == nil && os.SameFile(opened, current) {
			return true, nil
		}
		if err := l.close(); err != nil {
			return false, err
		}
	}
	return false, fmt.Errorf("lock file %s keeps being deleted; exclude its directory from cleanup jobs", l.path)
}

// open opens the file, creating it and its directories if necessary.
func (l *lockFile) open() (err error) {
	if l.file != nil {
		return nil
	}
	if l.file, err = l.dir.openPermanent(l.path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := l.dir.prepare(); err != nil {
		return err
	}
	l.file, err = l.dir.openPermanent(l.path)
	return err
}

func (l *lockFile) unlock() {
	_ = unflock(l.file) // cannot fail on an open file
	<-l.sem
}

func (l *lockFile) close() (err error) {
	if l.file != nil {
		err, l.file = l.file.Close(), nil
	}
	return err
}
