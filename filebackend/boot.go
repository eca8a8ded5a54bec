package filebackend

import (
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/locker/locker/internal/clock"
)

// Leases expire by the boot clock, which restarts with the host. State therefore lives in a
// subdirectory named after the current boot, and a reboot frees every lock.
const (
	bootPrefix = "locker-boot-"
	newPrefix  = "locker-new-" // a boot directory that is being set up
)

// bootID is replaced by tests to simulate a reboot.
var bootID = systemBootID

// bootName returns the name of the current boot's directory.
func bootName() (string, error) {
	id, err := bootID()
	if err != nil {
		return "", err
	}
	if id == "" || strings.ContainsAny(id, "/\x00") {
		return "", fmt.Errorf("the system reports an invalid boot ID %q", id)
	}
	if _, ok := clock.Boot(); !ok {
		return "", errors.New("cannot read the system's boot clock")
	}
	return bootPrefix + id, nil
}

func bootNow() time.Duration {
	now, _ := clock.Boot() // checked by bootName
	return now
}

// makeBoot creates the boot directory.
func (d *directory) makeBoot() error {
	if err := d.makeShared(d.boot); err != nil {
		return err
	}
	return d.checkBoot()
}

// makeShared creates a subdirectory, unless something has its name. It sets the permissions under a
// temporary name, so that other users never find a directory they cannot write to.
func (d *directory) makeShared(path string) error {
	if _, err := os.Lstat(path); err == nil {
		return nil
	}
	temp := filepath.Join(d.path, newPrefix+strings.ToLower(rand.Text()))
	if err := os.Mkdir(temp, 0o777); err != nil {
		return err
	}
	err := d.shareSubdir(temp)
	if err == nil {
		err = os.Rename(temp, path) // can replace only an empty directory
	}
	if err == nil {
		return nil
	}
	_ = os.Remove(temp)
	if _, err := os.Lstat(path); err == nil {
		return nil // another process created it
	}
	return err
}

// checkBoot refuses a symbolic link or file in place of the boot directory.
func (d *directory) checkBoot() error {
	if info, err := os.Lstat(d.boot); err == nil && !info.IsDir() {
		return damageError{fmt.Errorf("%s is not a directory", d.boot)}
	}
	return nil
}

// removeStaleBoots removes the directories of earlier boots. The caller must have locked its
// mailbox, so that of two processes with different boot IDs at least one sees the other.
func (d *directory) removeStaleBoots() error {
	stale, err := d.staleBoots()
	for _, path := range stale {
		_ = os.RemoveAll(path) // the next process tries again
	}
	return err
}

// staleBoots returns the directories of other boots, and abandoned temporary ones. It fails if one
// is in use: some containers have their own boot ID, and would ignore the host's locks.
func (d *directory) staleBoots() (stale []string, err error) {
	entries, _ := os.ReadDir(d.path)
	for _, e := range entries {
		path := filepath.Join(d.path, e.Name())
		switch {
		case !e.IsDir() || path == d.boot:
		case strings.HasPrefix(e.Name(), newPrefix):
			if info, err := e.Info(); err == nil && time.Since(info.ModTime()) > time.Minute {
				stale = append(stale, path)
			}
		case strings.HasPrefix(e.Name(), bootPrefix):
			if hasLiveMailbox(path) {
				return nil, damageError{fmt.Errorf("%s is in use by a process with another boot ID, so one of "+
					"the two runs in a container; use separate directories or a lock server", d.path)}
			}
			stale = append(stale, path)
		}
	}
	return stale, nil
}
