package filebackend

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// systemBootID fails in a time namespace, where the same boot ID comes with another boot clock.
func systemBootID() (string, error) {
	offsets, _ := os.ReadFile("/proc/self/timens_offsets") // missing before Linux 5.6
	for line := range strings.Lines(string(offsets)) {
		if f := strings.Fields(line); len(f) == 3 && f[0] == "boottime" && (f[1] != "0" || f[2] != "0") {
			return "", errors.New("this process is in a time namespace, so its clock differs from the host's; " +
				"run it outside the namespace")
		}
	}
	id, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return "", fmt.Errorf("read the boot ID: %w", err)
	}
	return strings.TrimSpace(string(id)), nil
}

// localTypes are file systems that are always local, so the mount table need not be read.
var localTypes = []int64{unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC, unix.TMPFS_MAGIC}

// sharedTypes are file systems that several hosts can mount, as mountinfo names them.
var sharedTypes = []string{
	"9p", "acfs", "afs", "beegfs", "ceph", "cifs", "coda", "davfs", "fuse.ceph-fuse", "fuse.glusterfs",
	"fuse.rclone", "fuse.s3fs", "fuse.sshfs", "fuse.vmhgfs-fuse", "gfs2", "glusterfs", "gpfs", "lustre",
	"ncpfs", "nfs", "nfs4", "ocfs2", "prl_fs", "smb3", "smbfs", "vboxsf", "virtiofs",
}

// mountsFile is replaced by tests.
var mountsFile = "/proc/self/mountinfo"

// remoteType returns the type of path's file system if other hosts may share it, and "" otherwise.
func remoteType(path string) (string, error) {
	var mount unix.Statfs_t
	if err := unix.Statfs(path, &mount); err != nil || slices.Contains(localTypes, int64(mount.Type)) {
		return "", err
	}
	var stat unix.Stat_t
	if err := unix.Stat(path, &stat); err != nil {
		return "", err
	}
	device := fmt.Sprintf("%d:%d", unix.Major(uint64(stat.Dev)), unix.Minor(uint64(stat.Dev)))
	mounts, _ := os.ReadFile(mountsFile) // without a mount table, assume that it is local
	for line := range strings.Lines(string(mounts)) {
		if kind := fileSystem(line, device); slices.Contains(sharedTypes, kind) {
			return kind, nil
		}
	}
	return "", nil
}

// fileSystem returns the file system type in a line of mountinfo, or "" for another device's line.
func fileSystem(line, device string) string {
	mount, kind, _ := strings.Cut(line, " - ")
	if f := strings.Fields(mount); len(f) < 3 || f[2] != device {
		return ""
	}
	kind, _, _ = strings.Cut(kind, " ")
	return kind
}
