//go:build !linux || locker_portable

package filebackend

import "os"

// macOS uses this file, and the build tag locker_portable selects it on Linux for testing. The tag
// must not affect the stored format, the boot ID or the clock: both builds can share a directory.

// foldsCase reports whether file names that differ only in case may name the same file.
const foldsCase = true

// replaceFile atomically moves temp to path.
func replaceFile(temp, path string) error { return os.Rename(temp, path) }
