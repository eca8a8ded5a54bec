//go:build !locker_portable

package filebackend

import (
	"os"

	"golang.org/x/sys/unix"
)

// foldsCase reports whether file names that differ only in case may name the same file.
const foldsCase = false

// replaceFile atomically moves temp to path. Some file systems flush a file's data when it is
// renamed over another, which takes ten times as long as the rest of an update. Exchanging the two
// files avoids the flush.
func replaceFile(temp, path string) error {
	if unix.Renameat2(unix.AT_FDCWD, temp, unix.AT_FDCWD, path, unix.RENAME_EXCHANGE) != nil {
		return os.Rename(temp, path) // path is missing, or the file system cannot exchange
	}
	_ = os.Remove(temp) // otherwise the next update or sweep removes it
	return nil
}
