package filebackend

import (
	"crypto/rand"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
)

// sharedMode returns the permissions that files must give to group and others. If they can write
// to the directory, the umask of a file's creator must not lock them out.
func (d *directory) sharedMode() fs.FileMode {
	if shared := d.shared.Load(); shared != nil {
		return *shared
	}
	info, err := os.Stat(d.path)
	if err != nil {
		return 0 // not created yet
	}
	var shared fs.FileMode
	if mode := info.Mode().Perm(); mode&0o022 != 0 {
		shared = mode & 0o066
	}
	d.shared.Store(&shared)
	return shared
}

// shareSubdir makes a new subdirectory writable for everyone who can write to d.
func (d *directory) shareSubdir(path string) error {
	sub, err := openFile(path, os.O_RDONLY, 0)
	if err != nil {
		return err
	}
	inheritOwner(d.path, sub)
	if d.sharedMode() != 0 {
		var parent fs.FileInfo
		if parent, err = os.Stat(d.path); err == nil {
			// Without the sticky bit, because users replace each other's files.
			err = sub.Chmod(parent.Mode() & (fs.ModePerm | fs.ModeSetgid))
		}
	}
	return errors.Join(err, sub.Close())
}

// create opens or creates a file, and makes it writable for everyone who can write to d.
func (d *directory) create(path string, flags int) (*os.File, error) {
	file, err := openFile(path, flags|os.O_CREATE, 0o666)
	if errors.Is(err, fs.ErrPermission) && flags&os.O_EXCL == 0 {
		// In a sticky directory, Linux may refuse O_CREAT for another user's file.
		if existing, err := openFile(path, flags, 0); err == nil {
			return existing, nil
		}
	}
	if err != nil {
		return nil, explainDenied(path, err)
	}
	shared := d.sharedMode()
	if shared != 0 || os.Geteuid() == 0 {
		inheritOwner(d.path, file)
	}
	if shared != 0 {
		if info, err := file.Stat(); err == nil && info.Mode().Perm()&shared != shared {
			_ = file.Chmod(info.Mode().Perm() | shared) // only the creator can, and needs to
		}
	}
	return file, nil
}

// openPermanent opens or creates a file that other users may open at any moment. In a shared
// directory, the file gets its name only when it has its permissions.
func (d *directory) openPermanent(path string) (*os.File, error) {
	if d.sharedMode() != 0 && isMissing(path) {
		temp := path + "." + rand.Text() + tempSuffix
		if d.writeFile(temp, nil) == nil {
			_ = os.Link(temp, path) // fails if another process was first, or there are no hard links
			_ = os.Remove(temp)
		}
	}
	return d.create(path, os.O_RDWR)
}

func (d *directory) writeFile(path string, data []byte) error {
	file, err := d.create(path, os.O_WRONLY|os.O_TRUNC)
	if err != nil {
		return err
	}
	_, err = file.Write(data)
	return errors.Join(err, file.Close())
}

// writeDurably replaces path with data, which must fit in a disk sector and be no shorter than the
// old content. The result survives a crash of the host.
func (d *directory) writeDurably(path string, data []byte) error {
	temp := path + tempSuffix
	_ = os.Remove(temp) // left by a killed process
	file, err := d.create(temp, os.O_WRONLY|os.O_TRUNC)
	if err == nil {
		err = replaceDurably(path, file, data)
	}
	if !errors.Is(err, fs.ErrPermission) {
		return err
	}
	// In a sticky directory only the file's owner can replace it. Overwriting one sector is atomic.
	if file, err = d.create(path, os.O_WRONLY); err != nil {
		return err
	}
	return writeAndSync(file, data)
}

// replaceDurably writes data to temp, closes it, and atomically moves it to path.
func replaceDurably(path string, temp *os.File, data []byte) error {
	err := writeAndSync(temp, data)
	if err == nil {
		err = os.Rename(temp.Name(), path)
	}
	if err != nil {
		_ = os.Remove(temp.Name())
		return err
	}
	return syncDir(filepath.Dir(path))
}

// fsync is a variable so that a test can make it fail.
var fsync = (*os.File).Sync

// writeAndSync also closes the file.
func writeAndSync(file *os.File, data []byte) error {
	_, err := file.Write(data)
	return errors.Join(err, fsync(file), file.Close())
}

func syncDir(path string) error {
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(fsync(dir), dir.Close())
}

func isMissing(path string) bool {
	_, err := os.Lstat(path)
	return errors.Is(err, fs.ErrNotExist)
}

// readFile is os.ReadFile with the precautions of openFile.
func readFile(path string) ([]byte, error) {
	file, err := openFile(path, os.O_RDONLY, 0)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return io.ReadAll(file)
}
