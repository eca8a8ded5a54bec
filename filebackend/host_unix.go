//go:build linux || darwin

package filebackend

import (
	"errors"
	"io/fs"
	"os"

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

// inheritOwner gives a file that root just created to the owner of dir, who would otherwise be
// locked out. It skips a file with content or a second link, which may have been planted.
func inheritOwner(dir string, created *os.File) {
	var parent, file unix.Stat_t
	if os.Geteuid() != 0 || unix.Stat(dir, &parent) != nil || parent.Uid == 0 ||
		unix.Fstat(int(created.Fd()), &file) != nil || file.Uid != 0 {
		return
	}
	if file.Mode&unix.S_IFMT == unix.S_IFDIR || file.Nlink == 1 && file.Size == 0 {
		_ = created.Chown(int(parent.Uid), int(parent.Gid))
	}
}

// checkWritable returns an error unless this user can create files in dir.
func checkWritable(dir string) error {
	return unix.Faccessat(unix.AT_FDCWD, dir+"/.", unix.W_OK|unix.X_OK, unix.AT_EACCESS)
}
