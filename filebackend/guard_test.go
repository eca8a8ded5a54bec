//go:build linux || darwin

package filebackend_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/locker/locker"
	"github.com/locker/locker/filebackend"
)

func TestGuard(t *testing.T) {
	t.Parallel()
	folder := t.TempDir()
	one, other := filebackend.NewGuard(folder), filebackend.NewGuard(folder)
	if value, token, err := one.Get(t.Context(), "report"); value != nil || token != 0 || err != nil {
		t.Errorf("before the first write: %q, %d, %v", value, token, err)
	}
	for _, write := range []struct {
		guard *filebackend.Guard
		value string
		token uint64
		stale bool
	}{{one, "a", 7, false}, {one, "b", 7, false}, {other, "c", 9, false}, {one, "late", 7, true}, {one, "late", 8, true}, {other, "", 1 << 53, false}} {
		err := write.guard.Set(t.Context(), "report", []byte(write.value), write.token)
		if errors.Is(err, locker.ErrStaleToken) != write.stale || !write.stale && err != nil {
			t.Errorf("Set(%q, %d): %v", write.value, write.token, err)
		}
		if value, token, err := other.Get(t.Context(), "report"); !write.stale && (string(value) != write.value || token != write.token || err != nil) {
			t.Errorf("Get after Set(%q, %d): %q, %d, %v", write.value, write.token, value, token, err)
		}
	}
	if value, err := one.Read(t.Context(), "report", 9); value != nil || !errors.Is(err, locker.ErrStaleToken) {
		t.Errorf("reading with a stale token: %q, %v", value, err)
	}
	if value, err := one.Read(t.Context(), "new", 7); value != nil || err != nil {
		t.Errorf("reading what was never written: %q, %v", value, err)
	}
	if err := other.Set(t.Context(), "new", []byte("late"), 6); !errors.Is(err, locker.ErrStaleToken) {
		t.Errorf("an older writer changes what was read: %v", err)
	}
	if err := one.Set(t.Context(), "new", []byte("x"), 7); err != nil {
		t.Error(err)
	}
	if value, err := other.Read(t.Context(), "new", 8); string(value) != "x" || err != nil {
		t.Errorf("reading what was written: %q, %v", value, err)
	}
	for _, bad := range []string{"", ".", "..", "../x", "/etc/x", "missing/x", ".report.token", ".x.token.tmp"} {
		if err := one.Set(t.Context(), bad, nil, 1); err == nil {
			t.Errorf("Set(%q) worked", bad)
		}
	}
	for _, file := range []string{"x.tmp", "x"} { // one file does not pass through another
		if err := one.Set(t.Context(), file, []byte(file), 1); err != nil {
			t.Error(err)
		}
	}
	if value, _, err := one.Get(t.Context(), "x.tmp"); string(value) != "x.tmp" || err != nil {
		t.Errorf("a file has changed with another: %q, %v", value, err)
	}
	if err := one.Set(t.Context(), "report", nil, 0); err == nil || errors.Is(err, locker.ErrStaleToken) {
		t.Errorf("Set with token 0: %v", err)
	}
	if err := os.WriteFile(filepath.Join(folder, ".report.token"), []byte("?"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := one.Set(t.Context(), "report", nil, 10); err == nil || !strings.Contains(err.Error(), "damaged") {
		t.Errorf("Set beside a damaged token: %v", err)
	}
}

// On macOS, .report.TOKEN is the token file of report. On Linux it is an ordinary name.
func TestGuardWithRelativePathBehindSymlink(t *testing.T) {
	data := t.TempDir()
	release, link := filepath.Join(data, "v1"), filepath.Join(t.TempDir(), "current")
	err := errors.Join(os.Mkdir(release, 0o700), os.Symlink(release, link),
		filebackend.NewGuard(data).Set(t.Context(), "report", nil, 10))
	if err != nil {
		t.Fatal(err)
	}
	t.Chdir(link)
	if err := filebackend.NewGuard("..").Set(t.Context(), "report", nil, 5); !errors.Is(err, locker.ErrStaleToken) {
		t.Errorf("an old token returned %v, want ErrStaleToken", err)
	}
}

func TestGuardReservedNamesInUpperCase(t *testing.T) {
	t.Parallel()
	guard := filebackend.NewGuard(t.TempDir())
	for _, file := range []string{".report.TOKEN", ".report.token.TMP"} {
		if err := guard.Set(t.Context(), file, nil, 1); (err != nil) != filebackend.FoldsCase {
			t.Errorf("Set(%q) = %v, want an error: %t", file, err, filebackend.FoldsCase)
		}
	}
}

func TestGuardKeepsModeAndOwner(t *testing.T) {
	t.Parallel()
	folder := t.TempDir()
	path := filepath.Join(folder, "report")
	must(t, os.WriteFile(path, nil, 0o600))
	if os.Getuid() == 0 {
		must(t, os.Chown(path, 50001, 54321))
	}
	for _, mode := range []os.FileMode{0o600, 0o666, 0o750, 0o400} {
		var before, after unix.Stat_t
		must(t, errors.Join(os.Chmod(path, mode), unix.Stat(path, &before)))
		must(t, filebackend.NewGuard(folder).Set(t.Context(), "report", []byte("new"), 1))
		must(t, unix.Stat(path, &after))
		if after.Mode != before.Mode || after.Uid != before.Uid || after.Gid != before.Gid {
			t.Errorf("Set changed mode %o and owner %d:%d to %o and %d:%d",
				before.Mode, before.Uid, before.Gid, after.Mode, after.Uid, after.Gid)
		}
	}
}
