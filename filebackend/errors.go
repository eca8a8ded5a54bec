package filebackend

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/locker/locker/internal/backend"
)

// damageError reports directory contents that an operator must repair.
type damageError struct{ error }

func isDamage(err error) bool {
	_, ok := errors.AsType[damageError](err)
	return ok
}

// isExhaustion reports whether the host has run out of space, descriptors or memory.
func isExhaustion(err error) bool {
	return isErrno(err, syscall.ENOSPC, syscall.EDQUOT, syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM, syscall.ENOLCK)
}

// wrap turns an error into the result of an exported function.
func wrap(op, key string, err error) error {
	if isExhaustion(err) {
		err = backend.Unavailable(err)
	}
	return backend.Wrap(name, op, key, err)
}

// needsRepair reports whether err will persist until an operator fixes the directory.
func needsRepair(err error) bool {
	return isDamage(err) || errors.Is(err, fs.ErrPermission) || errors.Is(err, fs.ErrNotExist) ||
		isErrno(err, syscall.EROFS, syscall.ENOTDIR, syscall.ENOSPC, syscall.EDQUOT)
}

func isErrno(err error, list ...syscall.Errno) bool {
	errno, ok := errors.AsType[syscall.Errno](err)
	return ok && slices.Contains(list, errno)
}

// explainDenied adds the mode of path, or of its directory if it is missing, to a permission error.
func explainDenied(path string, err error) error {
	if !errors.Is(err, fs.ErrPermission) {
		return err
	}
	for _, path := range []string{path, filepath.Dir(path)} {
		if info, statErr := os.Lstat(path); statErr == nil {
			return fmt.Errorf("%w; %s has mode %#o: give all users of the locks write access to it, "+
				"for example through a common group, or %s", err, path, info.Mode().Perm(), useWritable)
		}
	}
	return fmt.Errorf("%w; %s", err, useWritable)
}
