package filebackend_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/locker/locker"
	"github.com/locker/locker/filebackend"
	"github.com/locker/locker/internal/test/servertest"
)

// TestFullDisk: without room nothing is granted, what is held stays held, and can be released.
func TestFullDisk(t *testing.T) {
	t.Parallel()
	disk := t.TempDir()
	if err := unix.Mount("tmpfs", disk, "tmpfs", 0, "size=256k"); err != nil {
		t.Skipf("a small file system cannot be mounted (are you root?): %v", err)
	}
	t.Cleanup(func() {
		// A process that another test starts has all open files for a moment, so it may be busy.
		if err := unix.Unmount(disk, unix.MNT_DETACH); err != nil {
			t.Errorf("unmount: %v", err)
		}
	})
	folder := filepath.Join(disk, "locks")
	b, err := filebackend.New(t.Context(), folder)
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	held := acquire(t, b, request("held"))
	if err := b.Release(t.Context(), acquire(t, b, request("another"))); err != nil { // its stripe has its counter now
		t.Fatal(err)
	}

	ballast := filepath.Join(disk, "ballast")
	if err := os.WriteFile(ballast, make([]byte, 1<<20), 0o600); !errors.Is(err, unix.ENOSPC) {
		t.Fatalf("filling the disk: %v", err)
	}
	full := func(err error) bool { return errors.Is(err, unix.ENOSPC) && errors.Is(err, locker.ErrUnavailable) }
	if _, err := b.Acquire(t.Context(), request("another")); !full(err) || !errors.Is(err, locker.ErrRefused) {
		t.Errorf("Acquire on a full disk: %v, want ENOSPC, ErrUnavailable and ErrRefused", err)
	}
	if err := filebackend.NewGuard(disk).Set(t.Context(), "report", []byte("x"), 1); !full(err) {
		t.Errorf("Guard.Set on a full disk: %v, want ENOSPC and ErrUnavailable", err)
	}
	if _, err := b.Extend(t.Context(), held); !full(err) || errors.Is(err, locker.ErrLost) {
		t.Errorf("Extend on a full disk: %v, want ENOSPC: an unknown outcome", err)
	}
	if h, err := b.Inspect(t.Context(), "held"); err != nil || h.Token != held.Token {
		t.Errorf("what was held on a full disk is now %+v (%v)", h, err)
	}
	if err := b.Release(t.Context(), held); err != nil {
		t.Errorf("Release on a full disk: %v", err)
	}
	if h, err := b.Inspect(t.Context(), "another"); err != nil || h.Token != 0 {
		t.Errorf("what could not be granted is %+v (%v)", h, err)
	}
	if left := files(t, folder); len(left) > 0 {
		t.Errorf("left: %q", left)
	}
	if err := os.Remove(ballast); err != nil {
		t.Fatal(err)
	}
	acquire(t, b, request("another"))
}

// TestSharedFileSystem: a folder that other hosts may see is refused, and nothing is made there.
func TestSharedFileSystem(t *testing.T) {
	folder := t.TempDir()
	filebackend.Mount(t, folder, "nfs4")
	for _, path := range []string{folder, filepath.Join(folder, "locks")} {
		_, err := filebackend.New(t.Context(), path)
		if err == nil || !strings.Contains(err.Error(), "shared file system (nfs4)") {
			t.Errorf("New(%s) on NFS: %v", path, err)
		}
	}
	if left, err := os.ReadDir(folder); err != nil || len(left) > 0 {
		t.Errorf("left there: %v (%v)", left, err)
	}
}

// TestWaitersLookRarely counts how often a waiter opens the lock's file when nothing happens.
func TestWaitersLookRarely(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	folder := lockFolder(t)
	holder, waiter := open(t, folder), open(t, folder)
	acquire(t, holder, request("job"))
	go func() {
		_, _ = waiter.Acquire(t.Context(), locker.Request{Key: "job", ID: "waiting", TTL: time.Minute})
	}()
	eventually(t, "the waiter waits", func() bool { h, err := holder.Inspect(t.Context(), "job"); return err == nil && h.Waiters == 1 })
	events, err := unix.InotifyInit1(unix.IN_NONBLOCK)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = unix.Close(events) }()
	if _, err := unix.InotifyAddWatch(events, filebackend.StateFile(holder, "job"), unix.IN_OPEN|unix.IN_CLOSE_NOWRITE); err != nil {
		t.Fatal(err)
	}
	began := time.Now()
	time.Sleep(3 * time.Second)
	buf := make([]byte, 100*unix.SizeofInotifyEvent)
	n, err := unix.Read(events, buf)
	most := int(time.Since(began)/time.Second) + 1
	if looks := n / unix.SizeofInotifyEvent / 2; err != nil || looks < 1 || looks > most { // each opens and closes
		t.Errorf("it looked %d times (%v), want once a second and %d times at most", looks, err, most)
	}
}

// TestNoWatches: a system that gives no file events is good enough, only that waiters look more often.
func TestNoWatches(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	script := `echo 0 >/proc/sys/user/max_inotify_instances && exec "$0"`
	folder := lockFolder(t)
	cmd := exec.CommandContext(t.Context(), "unshare", "--user", "--map-root-user", "sh", "-c", script, os.Args[0])
	cmd.Env = append(os.Environ(), deafFolder+"="+folder)
	out, err := cmd.CombinedOutput()
	if strings.Contains(string(out), "unshare") || errors.Is(err, exec.ErrNotFound) || strings.Contains(string(out), "max_inotify_instances") {
		t.Skipf("this system gives no user its own limits: %v %s", err, out)
	}
	if err != nil {
		t.Errorf("%v: %s", err, out)
	}
}

// deafFolder makes this test program one that waits without file events.
const deafFolder = "LOCKER_FILEBACKEND_DEAF"

func init() { mains[deafFolder] = deaf } //nolint:gochecknoinits // a test

func deaf(folder string) error {
	if fd, err := unix.InotifyInit1(0); err == nil {
		return fmt.Errorf("there are file events all the same (%d)", fd)
	}
	ctx := context.Background()
	holder, err := filebackend.New(ctx, folder)
	if err != nil {
		return err
	}
	waiter, err := filebackend.New(ctx, folder)
	if err != nil {
		return err
	}
	took := make([]time.Duration, 5)
	for i := range took {
		lease, err := holder.Acquire(ctx, locker.Request{Key: "job", ID: fmt.Sprint("h", i), TTL: time.Minute, Lost: func(locker.Reason) {}})
		if err != nil {
			return err
		}
		type grant struct {
			lease locker.Lease
			err   error
			at    time.Time
		}
		granted := make(chan grant, 1)
		go func() {
			l, err := waiter.Acquire(ctx, locker.Request{Key: "job", ID: fmt.Sprint("w", i), TTL: time.Minute})
			granted <- grant{l, err, time.Now()}
		}()
		for h := (locker.Holding{}); h.Waiters == 0; {
			if h, err = holder.Inspect(ctx, "job"); err != nil {
				return err
			}
		}
		released := time.Now()
		if err := holder.Release(ctx, lease); err != nil {
			return err
		}
		g := <-granted
		if g.err != nil {
			return g.err
		}
		took[i] = g.at.Sub(released)
		if err := waiter.Release(ctx, g.lease); err != nil {
			return err
		}
	}
	// A stalled machine delays one handoff. Without notifications, each takes a second.
	if slices.Sort(took); took[len(took)/2] > 500*time.Millisecond {
		return fmt.Errorf("the handoffs took %v, want a median of at most 500ms", took)
	}
	return errors.Join(holder.Close(), waiter.Close())
}

func TestSharedFileSystemsAreRecognised(t *testing.T) {
	t.Parallel()
	const line = `41 23 0:33 / /mnt/data rw,relatime shared:7 - nfs4 server:/data rw,vers=4.2`
	if kind := filebackend.FileSystem(line, "0:33"); kind != "nfs4" || !slices.Contains(filebackend.Shared, kind) {
		t.Errorf("an NFS mount is taken for %q", kind)
	}
	if kind := filebackend.FileSystem(line, "0:3"); kind != "" {
		t.Errorf("another device is taken for %q", kind)
	}
}
