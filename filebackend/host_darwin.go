package filebackend

import (
	"os"

	"golang.org/x/sys/unix"
)

// systemBootID avoids kern.boottime, which changes when the wall clock is adjusted.
func systemBootID() (string, error) {
	id, err := unix.Sysctl("kern.bootsessionuuid")
	return id, os.NewSyscallError("sysctl kern.bootsessionuuid", err)
}

// remoteType returns the type of path's file system if other hosts may share it, and "" otherwise.
func remoteType(path string) (string, error) {
	var mount unix.Statfs_t
	if err := unix.Statfs(path, &mount); err != nil || mount.Flags&unix.MNT_LOCAL != 0 {
		return "", err
	}
	return unix.ByteSliceToString(mount.Fstypename[:]), nil
}
