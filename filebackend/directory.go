package filebackend

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"strings"
	"sync/atomic"
)

// directory is a lock directory. Nothing is created on disk until the first update.
type directory struct {
	path    string
	private bool   // it is the user's default directory
	boot    string // the subdirectory for the current boot

	// The first hex digit of a key's hash selects its stripe. Unlike one lock file per key, a fixed
	// set never has to be removed while another process may be waiting for it.
	stripes    [16]*lockFile
	tokensLock *lockFile
	shared     atomic.Pointer[fs.FileMode] // caches sharedMode
}

// Advice for error messages.
const (
	useAnother  = "use another directory, such as file:///var/lib/myapp/locks"
	useWritable = "use a directory that this user can write to"
)

func openDirectory(path string) (*directory, error) {
	boot, err := bootName()
	if err != nil {
		return nil, err
	}
	private := path == ""
	if private {
		home, err := homeDir()
		if err != nil {
			return nil, err
		}
		path = filepath.Join(home, ".local", "state", "locker")
	}
	if path, err = filepath.Abs(path); err != nil {
		return nil, err
	}
	d := &directory{path: path, private: private, boot: filepath.Join(path, boot)}
	d.tokensLock = newLockFile(d, filepath.Join(path, "tokens.lock"))
	for i := range d.stripes {
		d.stripes[i] = newLockFile(d, filepath.Join(d.boot, fmt.Sprintf("%02d.lock", i)))
	}
	return d, d.check()
}

// homeDir prefers the user database to $HOME. Otherwise sudo and cron, which change the
// environment, could give one user two sets of locks.
func homeDir() (string, error) {
	if u, err := user.Current(); err == nil && filepath.IsAbs(u.HomeDir) {
		return u.HomeDir, nil
	}
	home, err := os.UserHomeDir()
	if err != nil {
		return "", fmt.Errorf("this user has no home directory: %w; %s", err, useAnother)
	}
	return home, nil
}

// check verifies that the directory is usable or can be created.
func (d *directory) check() error {
	at := d.path
	remote, err := remoteType(at)
	for errors.Is(err, fs.ErrNotExist) && (d.private || at == d.path) && at != "/" {
		at = filepath.Dir(at)
		remote, err = remoteType(at)
	}
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("%w; create the directory %s first", err, at)
	case err != nil:
		return fmt.Errorf("%s: %w", at, err)
	case remote != "":
		return fmt.Errorf("%s is on a shared file system (%s), where locks would not exclude other hosts; "+
			"use a local directory", at, remote)
	}
	if err := checkWritable(at); err != nil {
		if d.private { // service accounts often have no home
			return fmt.Errorf("the default directory %s cannot be created: %s: %w; create it or %s",
				d.path, at, err, useAnother)
		}
		return fmt.Errorf("%s: %w; %s", at, err, useWritable)
	}
	if d.private && at == d.path {
		return checkOwner(at)
	}
	return d.checkBoot()
}

// prepare creates the directory and the boot directory if they are missing.
func (d *directory) prepare() error {
	if _, err := d.staleBoots(); err != nil {
		return err
	}
	var err error
	if d.private {
		err = makePrivate(d.path)
	} else {
		err = os.Mkdir(d.path, 0o777)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%w; create the directory %s first", err, filepath.Dir(d.path))
	}
	if err == nil || errors.Is(err, fs.ErrExist) {
		err = d.makeBoot()
	}
	if err == nil || isExhaustion(err) {
		return err
	}
	return fmt.Errorf("%w; %s", err, useWritable)
}

func makePrivate(path string) error {
	if err := os.MkdirAll(path, 0o700); err != nil {
		return fmt.Errorf("%w; create it or %s", err, useAnother)
	}
	return checkOwner(path)
}

// checkOwner refuses a default directory that belongs to another user, who could forge its state.
func checkOwner(path string) error {
	other, err := ownedByOther(path)
	if other {
		return fmt.Errorf("directory %s belongs to another user; change its owner or %s", path, useAnother)
	}
	return err
}

func (d *directory) close() error {
	err := d.tokensLock.close()
	for _, s := range d.stripes {
		err = errors.Join(err, s.close())
	}
	return err
}

// stripeOf returns the lock that protects a state file or its temporary file. A stray file with no
// hash in its name gets the first stripe.
func (d *directory) stripeOf(path string) *lockFile {
	hash := hashIn(filepath.Base(path))
	digit := strings.Index("0123456789abcdef", hash[:min(1, len(hash))])
	return d.stripes[max(digit, 0)]
}

func (d *directory) stateFile(key string) string { return filepath.Join(d.boot, fileOf(key)) }

// stateFiles returns the paths of all state files, sorted.
func (d *directory) stateFiles() ([]string, error) {
	entries, err := os.ReadDir(d.boot)
	if err != nil && !os.IsNotExist(err) {
		return nil, err
	}
	var paths []string
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), statePrefix) && strings.HasSuffix(e.Name(), stateSuffix) {
			paths = append(paths, filepath.Join(d.boot, e.Name()))
		}
	}
	return paths, nil
}
