//go:build linux || darwin

package filebackend_test

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/locker/locker"
)

func TestURLSpellingsShareLocks(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	acquire(t, open(t, filepath.Join(dir, "a b")), request("job"))
	for _, format := range []string{
		"file://%s", "file://%s/", "file:%s", "FILE://%s", "file://localhost%s",
		" file://%s ", "file://%s\r\n",
	} {
		rawURL := fmt.Sprintf(format, dir+"/a%20b")
		l, err := locker.OpenLocker(t.Context(), rawURL, locker.Config{})
		if err != nil {
			t.Fatalf("open %q: %v", rawURL, err)
		}
		defer l.Close()
		if _, err := l.Acquire(t.Context(), request("job")); !errors.Is(err, locker.ErrHeld) {
			t.Errorf("Acquire through %q = %v, want ErrHeld", rawURL, err)
		}
	}
}

func TestURLErrors(t *testing.T) {
	t.Parallel()
	base := "file://" + t.TempDir()
	for _, tc := range []struct{ url, want string }{
		{base + "?sync=1", `unsupported URL parameter "sync"`},
		{base + "?password=hunter2", "unsupported URL parameter"},
		{base + "?", "%3F"},
		{base + " # prod", "ends in a space"},
		{base + "#part", "%23"},
		{base + "," + base, "one URL"},
		{"file://tmp/locks", "three slashes"},
		{"file://localhost", "three slashes"},
		{"file://user:hunter2@/locks", "no host or user"},
		{"file:tmp/locks", "relative"},
		{"file:~/locks", "~ is not expanded"},
		{"file://~/locks", "~ is not expanded"},
	} {
		_, err := locker.OpenLocker(t.Context(), tc.url, locker.Config{})
		if err == nil || !strings.Contains(err.Error(), tc.want) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("open %q: %v, want %q and no password", tc.url, err, tc.want)
		}
	}
}
