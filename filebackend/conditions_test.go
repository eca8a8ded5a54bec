//go:build linux || darwin

package filebackend

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/test/servertest"
)

func openAt(t *testing.T, path string) *Backend {
	t.Helper()
	b, err := New(t.Context(), path)
	servertest.Must(t, err)
	t.Cleanup(func() { servertest.Must(t, b.Close()) })
	return b
}

func requestWithID(id string) locker.Request {
	return locker.Request{Key: "k", ID: id, TTL: time.Hour, NoWait: true}
}

func TestGrantNeedsItsFileLocks(t *testing.T) {
	t.Parallel()
	path := t.TempDir()
	b, other := openAt(t, path), openAt(t, path)
	for _, held := range []*lockFile{other.dir.stripeOf(fileOf("k")), other.dir.tokensLock} {
		servertest.Must(t, held.lock(t.Context()))
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		_, err := b.Acquire(ctx, requestWithID("id"))
		cancel()
		held.unlock()
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("Acquire returned %v while another process had %s locked", err, filepath.Base(held.path))
		}
	}
}

// The tokens are ahead of the clock, so only the reservation keeps them increasing.
func TestTokensSurviveRebootWithoutTheClock(t *testing.T) {
	path := t.TempDir()
	ahead := time.Now().Add(time.Hour).UnixMicro()
	servertest.Must(t, os.WriteFile(filepath.Join(path, "tokens"), fmt.Appendf(nil, tokensFile, ahead), 0o600))
	b := openAt(t, path)
	var last locker.Lease
	for i := range block + 1 {
		last = servertest.Acquire(t, b, requestWithID(fmt.Sprint(i)))
		servertest.Release(t, b, last)
	}
	Reboot(t)
	if next := servertest.Acquire(t, openAt(t, path), requestWithID("next")); next.Token <= last.Token {
		t.Errorf("token %d follows %d", next.Token, last.Token)
	}
}

func TestReservationIsSyncedBeforeItsUse(t *testing.T) {
	errDisk := errors.New("the disk has failed")
	for _, failing := range []string{"tokens" + tempSuffix, "locks"} {
		t.Run(failing, func(t *testing.T) {
			t.Cleanup(func() { fsync = (*os.File).Sync })
			fsync = func(file *os.File) error {
				if filepath.Base(file.Name()) == failing {
					return errDisk
				}
				return nil
			}
			b := openAt(t, filepath.Join(t.TempDir(), "locks"))
			if lease, err := b.Acquire(t.Context(), requestWithID("id")); !errors.Is(err, errDisk) {
				t.Errorf("Acquire returned token %d and %v, although %s was not synced", lease.Token, err, failing)
			}
		})
	}
}

func TestExpiredLeaseIsNotRenewed(t *testing.T) {
	t.Parallel()
	b := openAt(t, t.TempDir())
	b.sweeper.claim() // so that no sweep removes the lease first
	lease := servertest.Acquire(t, b, requestWithID("holder"))
	servertest.Must(t, Expire(t.Context(), b, "k"))
	if _, err := b.Extend(t.Context(), lease); !errors.Is(err, locker.ErrLost) {
		t.Errorf("Extend of an expired lease returned %v, want ErrLost", err)
	}
}

func TestWithdrawalKeepsOtherWaiters(t *testing.T) {
	t.Parallel()
	b := openAt(t, t.TempDir())
	for _, id := range []string{"holder", "stays", "leaves"} {
		_, err := b.submit(t.Context(), locker.Request{Key: "k", ID: id, TTL: time.Hour})
		servertest.Must(t, err)
	}
	servertest.Release(t, b, locker.Lease{Key: "k", ID: "leaves"})
	s, err := b.dir.read(t.Context(), "k")
	servertest.Must(t, err)
	if len(s.Queue) != 1 || s.Queue[0].ID != "stays" {
		t.Errorf("the queue is %+v, want the waiter that has stayed", s.Queue)
	}
}

func TestRevocationDoesNotShortenTheLease(t *testing.T) {
	t.Parallel()
	b := openAt(t, t.TempDir())
	from := servertest.Acquire(t, b, requestWithID("holder"))
	from.State = backend.Revocation{}
	_, err := b.Transfer(t.Context(), from, locker.Request{Key: "k", ID: "operator", TTL: time.Minute})
	servertest.Must(t, err)
	if held, err := b.Inspect(t.Context(), "k"); err != nil || held.Remaining <= time.Minute {
		t.Errorf("got %+v, %v; want the rest of an hour", held, err)
	}
}

// A repeat finds a grant that was made earlier, as a waiter does.
func TestStartPrecedesTheWrite(t *testing.T) {
	t.Parallel()
	b, req := openAt(t, t.TempDir()), requestWithID("id")
	servertest.Acquire(t, b, req)
	granted := time.Now()
	if late := servertest.Acquire(t, b, req).Start.Sub(granted); late > 0 {
		t.Errorf("the lease starts after its grant, by %v", late)
	}
}
