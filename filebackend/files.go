package filebackend

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
)

// damageError reports directory contents that an operator must repair.
type damageError struct{ error }

func isDamage(err error) bool {
	_, ok := errors.AsType[damageError](err)
	return ok
}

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
	if d.sharedMode() != 0 {
		var parent fs.FileInfo
		if parent, err = os.Stat(d.path); err == nil {
			err = sub.Chmod(parent.Mode() & (fs.ModePerm | fs.ModeSetgid))
		}
	}
	inheritOwner(d.path, sub)
	return errors.Join(err, sub.Close())
}

// create opens or creates a file, and makes it writable for everyone who can write to d.
func (d *directory) create(path string, flags int) (*os.File, error) {
	file, err := openFile(path, flags|os.O_CREATE, 0o666)
	if errors.Is(err, fs.ErrPermission) {
		return nil, fmt.Errorf("%w; %s", err, useWritable)
	}
	if err != nil {
		return nil, err
	}
	inheritOwner(d.path, file)
	if shared := d.sharedMode(); shared != 0 {
		if info, err := file.Stat(); err == nil && info.Mode().Perm()&shared != shared {
			_ = file.Chmod(info.Mode().Perm() | shared) // only the creator can, and needs to
		}
	}
	return file, nil
}

func (d *directory) writeFile(path string, data []byte) error {
	file, err := d.create(path, os.O_WRONLY|os.O_TRUNC)
	if err != nil {
		return err
	}
	_, err = file.Write(data)
	return errors.Join(err, file.Close())
}

// writeDurably atomically replaces path, by way of temp. The result survives a crash of the host.
func (d *directory) writeDurably(path, temp string, data []byte) error {
	_ = os.Remove(temp) // left by a killed process
	file, err := d.create(temp, os.O_WRONLY|os.O_TRUNC)
	if err != nil {
		return err
	}
	_, err = file.Write(data)
	if err := errors.Join(err, file.Sync(), file.Close()); err != nil {
		_ = os.Remove(temp)
		return err
	}
	if err := os.Rename(temp, path); err != nil {
		return err
	}
	return syncDir(filepath.Dir(path))
}

func syncDir(path string) error {
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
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
