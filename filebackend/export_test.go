//go:build linux || darwin

package filebackend

import (
	"context"
	"path/filepath"
	"testing"
)

// Reboot makes folders that are opened from now on believe that the host was started again.
func Reboot(t *testing.T) {
	t.Cleanup(func() { bootID = systemBootID })
	bootID = func() (string, error) { return "00000000-0000-4000-8000-000000000000", nil }
}

// Deafen takes the file events from a Backend, as a system does that has none left.
func Deafen(t *testing.T, b *Backend) {
	if err := b.mail.open(); err != nil {
		t.Fatal(err)
	}
	b.mail.listen()
	b.mail.mu.Lock()
	defer b.mail.mu.Unlock()
	if err := b.mail.watcher.Remove(b.mail.file.Name()); err != nil {
		t.Fatal(err)
	}
}

// Sweep sweeps now.
func Sweep(b *Backend) { b.sweeper.sweep(context.Background()) }

// StateFile is the path of a key's state.
func StateFile(b *Backend, key string) string { return b.dir.stateFile(key) }

// StripeFile is the path of the lock file under which a key's steps are made.
func StripeFile(b *Backend, key string) string { return b.dir.stripeOf(fileOf(key)).path }

// MakePrivate makes a folder like the user's own.
var MakePrivate = makePrivate

// CheckPrivate looks at such a folder, as New does.
func CheckPrivate(path string) error {
	return (&directory{path: path, private: true, boot: filepath.Join(path, "boot")}).check()
}

// MailboxOf is the path of the mailbox of a request that waits.
func MailboxOf(b *Backend, key, id string) string {
	s, err := b.dir.read(context.Background(), key)
	if err != nil {
		return ""
	}
	for _, e := range s.Queue {
		if e.ID == id {
			return filepath.Join(b.dir.boot, e.Mailbox)
		}
	}
	return ""
}

// FoldsCase is true on the portable path.
const FoldsCase = foldsCase
