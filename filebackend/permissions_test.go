//go:build linux || darwin

package filebackend_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/locker/locker"
	"github.com/locker/locker/filebackend"
	"github.com/locker/locker/internal/test/servertest"
)

// tryFolder makes this test program a process that waits for the lock "shared" of that folder, holds it for a moment,
// and gives it back, ten times.
const tryFolder = "LOCKER_FILEBACKEND_TRY"

func init() { mains[tryFolder] = tryLock } //nolint:gochecknoinits // a test

func tryLock(folder string) error {
	unix.Umask(0o077) // the least friendly that there is
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	b, err := filebackend.New(ctx, folder)
	if err != nil {
		return err
	}
	defer b.Close()
	for i := range 10 {
		// Each user needs new blocks of tokens, and stripes that others have created.
		own := locker.Request{Key: fmt.Sprint(os.Getpid(), i), ID: "own", TTL: time.Minute}
		if _, err := b.Acquire(ctx, own); err != nil {
			return err
		}
		req := locker.Request{Key: "shared", ID: fmt.Sprintf("%d-%d", os.Getpid(), i), TTL: time.Minute}
		lease, err := b.Acquire(ctx, req)
		if err != nil {
			return err
		}
		if _, err := b.Extend(ctx, lease); err != nil {
			return err
		}
		if _, err := b.ClaimRecord(ctx, lease.Key, lease.Token); err != nil {
			return err
		}
		if err := b.Release(ctx, lease); err != nil {
			return err
		}
	}
	return nil
}

// asUsers returns a function that makes a command of this test program, which uses folder as another
// user. Each user has its own primary group and is a member of the group 54321.
func asUsers(t *testing.T) func(uid uint32, folder string) *exec.Cmd {
	t.Helper()
	if os.Getuid() != 0 {
		t.Skip("only root can run programs as another user")
	}
	program := filepath.Join(readable(t), "program")
	text, err := os.ReadFile(os.Args[0])
	must(t, err)
	must(t, os.WriteFile(program, text, 0o755)) //nolint:gosec // others must run it
	return func(uid uint32, folder string) *exec.Cmd {
		cmd := exec.CommandContext(t.Context(), program)
		cmd.Dir = "/"
		cmd.Env = append(os.Environ(), tryFolder+"="+folder, "GOCOVERDIR=", "GORACE=atexit_sleep_ms=0")
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: uid, Groups: []uint32{54321}}}
		return cmd
	}
}

// readable is a folder to which other users find their way; that of t.TempDir may be closed to them.
func readable(t *testing.T) string {
	t.Helper()
	folder, err := os.MkdirTemp("/tmp", "locker-others-") //nolint:usetesting // see above
	if err == nil {
		err = os.Chmod(folder, 0o755)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(folder) })
	return folder
}

// TestUsersShareAFolder: users who may all write in a folder use its locks, whatever their umasks are.
func TestUsersShareAFolder(t *testing.T) {
	servertest.Long(t)
	as := asUsers(t)
	for name, mode := range map[string]os.FileMode{
		"2770": 0o770 | os.ModeSetgid, "0770": 0o770, "1777": 0o777 | os.ModeSticky,
	} {
		t.Run(name, func(t *testing.T) { testUsersShareAFolder(t, as, mode, 50001) })
	}
	t.Run("root first", func(t *testing.T) { testUsersShareAFolder(t, as, 0o770, 0) })
}

func testUsersShareAFolder(t *testing.T, as func(uint32, string) *exec.Cmd, mode os.FileMode, firstUser uint32) {
	folder := filepath.Join(readable(t), "locks")
	if err := os.Mkdir(folder, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(os.Chown(folder, 0, 54321), os.Chmod(folder, mode)); err != nil {
		t.Skipf("a folder for a group needs root: %v", err)
	}
	if out, err := as(firstUser, folder).CombinedOutput(); err != nil {
		t.Fatalf("the first user: %v\n%s", err, out)
	}
	var all []*exec.Cmd
	said := make([]strings.Builder, 3)
	for i := range said {
		cmd := as(50001+uint32(i), folder)
		cmd.Stderr = &said[i]
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		all = append(all, cmd)
	}
	for i, cmd := range all {
		if err := cmd.Wait(); err != nil {
			t.Errorf("user %d: %v\n%s", i, err, said[i].String())
		}
	}
	if err := os.Chmod(filepath.Dir(filebackend.StateFile(open(t, folder), "k")), 0o750); err != nil {
		t.Fatal(err)
	}
	if out, _ := as(50004, folder).CombinedOutput(); !strings.Contains(string(out), "has mode 0750") {
		t.Errorf("a user who may not write to the boot directory is not told its mode: %s", out)
	}
	if err := os.Chmod(folder, 0o2750); err != nil {
		t.Fatal(err)
	}
	if err := os.RemoveAll(filepath.Join(folder, "tokens.lock")); err != nil {
		t.Fatal(err)
	}
	out, err := as(50002, folder).CombinedOutput()
	if err == nil || !strings.Contains(string(out), "use a directory that this user can write to") {
		t.Errorf("a user who may not write: %v\n%s", err, out)
	}
}

// TestRootInAnothersFolder: what root makes in a user's folder does not shut the user out.
func TestRootInAnothersFolder(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	folder := readable(t)
	if err := os.Chown(folder, 50001, 54321); err != nil {
		t.Skipf("another user's folder needs root: %v", err)
	}
	if err := os.WriteFile(filepath.Join(folder, "tokens.lock"), []byte("root's own"), 0o600); err != nil { // somebody has moved it here
		t.Fatal(err)
	}
	var stat unix.Stat_t
	acquire(t, open(t, folder), request("job"))
	if err := unix.Stat(filepath.Join(folder, "tokens.lock"), &stat); err != nil || stat.Uid != 0 {
		t.Errorf("a file that was there is user %d's by now (%v)", stat.Uid, err)
	}
	if err := os.Remove(filepath.Join(folder, "tokens.lock")); err != nil {
		t.Fatal(err)
	}
	b := open(t, folder)
	for i := range 100 { // of all stripes
		if err := b.Release(t.Context(), acquire(t, b, request(fmt.Sprint(i)))); err != nil {
			t.Fatal(err)
		}
	}
	if out, err := asUsers(t)(50001, folder).CombinedOutput(); err != nil {
		t.Errorf("the folder's owner: %v\n%s", err, out)
	}
}

// TestPlantedFiles: links and pipes that others put into a folder in which they may write lead nobody astray, nor
// hold anybody up.
func TestPlantedFiles(t *testing.T) {
	t.Parallel()
	precious := filepath.Join(t.TempDir(), "precious")
	if err := os.WriteFile(precious, []byte("precious"), 0o600); err != nil {
		t.Fatal(err)
	}
	link := func(path string) error { return os.Symlink(precious, path) }
	pipe := func(path string) error { return unix.Mkfifo(path, 0o666) }
	key := "job"
	for what, plant := range map[string]func(string) error{"link": link, "pipe": pipe} {
		for _, where := range []string{"state", "temp", "stripe", "tokens", "tokens.tmp", "tokens.lock", "swept"} {
			folder := t.TempDir()
			b := open(t, folder)
			acquire(t, b, request("another")) // makes the folder of this boot
			state := filebackend.StateFile(b, key)
			path := map[string]string{
				"state": state, "temp": strings.TrimSuffix(state, ".json") + ".tmp", "stripe": filebackend.StripeFile(b, key),
				"swept": filepath.Join(filepath.Dir(state), "swept"),
			}[where]
			if path == "" {
				path = filepath.Join(folder, where)
			}
			if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
				t.Fatal(err)
			}
			if err := plant(path); err != nil {
				t.Fatal(err)
			}
			done := make(chan error, 1)
			go func() {
				fresh, err := filebackend.New(t.Context(), folder)
				if err != nil {
					done <- err
					return
				}
				defer fresh.Close()
				_, err = fresh.Acquire(t.Context(), request(key))
				done <- err
			}()
			select {
			case err := <-done:
				if where == "state" && err == nil {
					t.Errorf("a %s for the %s was taken for a free lock", what, where)
				}
			case <-time.After(30 * time.Second):
				t.Errorf("a %s for the %s holds everybody up", what, where)
			}
			if text, err := os.ReadFile(precious); err != nil || string(text) != "precious" {
				t.Fatalf("through a %s for the %s this was written into another file: %q (%v)", what, where, text, err)
			}
		}
	}
	folder := t.TempDir()
	boot := filepath.Dir(filebackend.StateFile(open(t, folder), key))
	elsewhere := t.TempDir()
	if err := os.Symlink(elsewhere, boot); err != nil {
		t.Fatal(err)
	}
	if _, err := filebackend.New(t.Context(), folder); err == nil || !strings.Contains(err.Error(), boot+" is not a directory") {
		t.Errorf("a link for the folder of this boot: %v", err)
	}
}

// TestPrivateFolder is made for its user alone, and not taken from another.
func TestPrivateFolder(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "a", "b")
	if err := filebackend.MakePrivate(path); err != nil {
		t.Fatal(err)
	}
	if err := filebackend.CheckPrivate(filepath.Join(path, "c", "d")); err != nil {
		t.Errorf("a folder that can be made: %v", err)
	}
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o700 {
		t.Errorf("the folder's mode is %v (%v)", info.Mode(), err)
	}
	if err := os.Chown(path, 50001, 54321); err != nil {
		t.Skipf("giving a folder to another user needs root: %v", err)
	}
	for _, err := range []error{filebackend.MakePrivate(path), filebackend.CheckPrivate(path)} {
		if err == nil || !strings.Contains(err.Error(), "belongs to another user") {
			t.Errorf("a folder of another user: %v", err)
		}
	}
}
