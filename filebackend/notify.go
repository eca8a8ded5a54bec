package filebackend

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// notify tells a request's [mailbox] that it was granted or revoked. If that fails, the waiter's
// next poll or the holder's next renewal finds out.
func (d *directory) notify(e entry) {
	if e.Mailbox == "" {
		return
	}
	file, err := openFile(d.mailboxFile(e), os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return
	}
	defer file.Close()
	// A mailbox grows far beyond its limit only if its owner does not read it.
	if info, err := file.Stat(); err == nil && info.Size() < 2*mailboxLimit {
		_, _ = file.WriteString(e.ID + "\n")
	}
}

func (d *directory) mailboxFile(e entry) string {
	return filepath.Join(d.boot, filepath.Base(e.Mailbox))
}

// alive reports whether the Backend that made a request is still running.
func (d *directory) alive(e entry) bool { return isLocked(d.mailboxFile(e)) }

func hasLiveMailbox(boot string) bool {
	entries, _ := os.ReadDir(boot)
	return slices.ContainsFunc(entries, func(e fs.DirEntry) bool {
		return strings.HasPrefix(e.Name(), mailboxPrefix) && isLocked(filepath.Join(boot, e.Name()))
	})
}

// isLocked reports true when in doubt: waiting for a dead process is safer than skipping a live one.
func isLocked(mailbox string) bool {
	file, err := openFile(mailbox, os.O_RDONLY, 0)
	if err != nil {
		return !errors.Is(err, fs.ErrNotExist)
	}
	defer file.Close()
	acquired, err := flockShared(file)
	return err != nil || !acquired
}
