package filebackend

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"
)

const sweepInterval = time.Minute

// sweeper removes the files that crashed processes left behind.
type sweeper struct {
	dir *directory

	mu      sync.Mutex
	checked time.Time
}

// claim reports whether the caller should sweep, because no process has done so for sweepInterval.
func (s *sweeper) claim() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.checked) < sweepInterval {
		return false
	}
	s.checked = time.Now()
	marker := filepath.Join(s.dir.boot, "swept")
	if info, err := os.Stat(marker); err == nil {
		if age := time.Since(info.ModTime()); 0 <= age && age < sweepInterval {
			return false
		}
	}
	return s.dir.writeFile(marker, []byte("\n")) == nil // updates the modification time
}

// sweep removes dead mailboxes, temporary files and expired leases. It leaves damaged state files,
// so that the next user of the key gets an error.
func (s *sweeper) sweep(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, sweepInterval)
	defer cancel()
	entries, _ := os.ReadDir(s.dir.boot)
	for _, e := range entries {
		path := filepath.Join(s.dir.boot, e.Name())
		switch {
		case ctx.Err() != nil:
			return
		case strings.HasPrefix(e.Name(), mailboxPrefix):
			removeDeadMailbox(path)
		case !strings.HasPrefix(e.Name(), statePrefix):
		case strings.HasSuffix(e.Name(), tempSuffix):
			if stripe := s.dir.stripeOf(path); stripe.lock(ctx) == nil { // no update is using it
				_ = os.Remove(path)
				stripe.unlock()
			}
		case strings.HasSuffix(e.Name(), stateSuffix):
			if lock, err := load(path, ""); err == nil && lock.Key != "" && !lock.heldAt(bootNow()) {
				_ = s.dir.expire(ctx, lock.Key)
			}
		}
	}
}

func removeDeadMailbox(path string) {
	file, err := openFile(path, os.O_RDONLY, 0)
	if err != nil {
		return
	}
	defer file.Close()
	// An exclusive lock would make the owner look alive to other processes.
	if locked, err := flockShared(file); err == nil && locked {
		_ = os.Remove(path) // an owner that was about to lock it creates another
	}
}
