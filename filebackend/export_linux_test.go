package filebackend

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

// Mount makes folders that are opened from now on believe that the file system of path is of that type.
func Mount(t *testing.T, path, kind string) {
	var stat unix.Stat_t
	if err := unix.Stat(path, &stat); err != nil {
		t.Fatal(err)
	}
	oldFile, oldTypes := mountsFile, localTypes
	t.Cleanup(func() { mountsFile, localTypes = oldFile, oldTypes })
	mountsFile, localTypes = filepath.Join(t.TempDir(), "mountinfo"), nil
	line := fmt.Sprintf("41 23 %d:%d / /mnt rw,relatime shared:7 - %s server:/data rw\n", unix.Major(stat.Dev), unix.Minor(stat.Dev), kind)
	if err := os.WriteFile(mountsFile, []byte(line), 0o600); err != nil {
		t.Fatal(err)
	}
}

// FileSystem and IsShared show how mounts are judged.
var FileSystem = fileSystem

// Shared are the file systems that are refused.
var Shared = sharedTypes
