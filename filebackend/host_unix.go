//go:build linux || darwin

package filebackend

import (
	"errors"
	"io/fs"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// flock tries to lock f exclusively, without waiting.
func flock(f *os.File) (bool, error) { return tryFlock(f, unix.LOCK_EX) }

func flockShared(f *os.File) (bool, error) { return tryFlock(f, unix.LOCK_SH) }

func tryFlock(f *os.File, how int) (bool, error) {
	for {
		switch err := unix.Flock(int(f.Fd()), how|unix.LOCK_NB); {
		case err == nil:
			return true, nil
		case errors.Is(err, unix.EINTR):
		case errors.Is(err, unix.EWOULDBLOCK):
			return false, nil
		default:
			return false, &fs.PathError{Op: "flock", Path: f.Name(), Err: err}
		}
	}
}

func unflock(f *os.File) error { return unix.Flock(int(f.Fd()), unix.LOCK_UN) }

// openFile is os.OpenFile, but does not follow a symbolic link or block on a FIFO. Other users of
// the directory must not be able to redirect this process, which may run as root.
func openFile(path string, flags int, mode fs.FileMode) (*os.File, error) {
	file, err := os.OpenFile(path, flags|unix.O_NOFOLLOW|unix.O_NONBLOCK, mode)
	if errors.Is(err, unix.ELOOP) {
		cause := damageError{errors.New("unexpected symbolic link; remove it")}
		return nil, &fs.PathError{Op: "open", Path: path, Err: cause}
	}
	return file, err
}

func ownedByOther(path string) (bool, error) {
	var stat unix.Stat_t
	if err := unix.Stat(path, &stat); err != nil {
		return false, &fs.PathError{Op: "stat", Path: path, Err: err}
	}
	return int(stat.Uid) != os.Geteuid(), nil
}

// inheritOwner keeps a file that this user just created from locking out the other users of dir.
// Root gives it to the owner of dir. If the group of dir can write there, the file gets that group,
// as with the setgid bit. A file with content or a second link may have been planted, and is skipped.
func inheritOwner(dir string, created *os.File) {
	var parent, file unix.Stat_t
	if unix.Stat(dir, &parent) != nil || unix.Fstat(int(created.Fd()), &file) != nil ||
		int(file.Uid) != os.Geteuid() {
		return
	}
	switch {
	case file.Mode&unix.S_IFMT != unix.S_IFDIR && (file.Nlink != 1 || file.Size != 0):
	case file.Uid == 0 && parent.Uid != 0:
		_ = created.Chown(int(parent.Uid), int(parent.Gid))
	case parent.Mode&unix.S_IWGRP != 0 && file.Gid != parent.Gid:
		_ = created.Chown(-1, int(parent.Gid)) // fails unless this user is a member
	}
}

// copyOwner gives file the owner and group of old, as far as this user may. It reports whether the
// file has that group.
func copyOwner(file *os.File, old fs.FileInfo) bool {
	stat, ok := old.Sys().(*syscall.Stat_t)
	return ok && (file.Chown(int(stat.Uid), int(stat.Gid)) == nil || file.Chown(-1, int(stat.Gid)) == nil)
}

// checkWritable returns an error unless this user can create files in dir.
func checkWritable(dir string) error {
	return unix.Faccessat(unix.AT_FDCWD, dir+"/.", unix.W_OK|unix.X_OK, unix.AT_EACCESS)
}
