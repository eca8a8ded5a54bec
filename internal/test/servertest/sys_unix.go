//go:build unix

package servertest

import (
	"errors"
	"syscall"
)

type credential = syscall.Credential

const sigStop, sigCont = syscall.SIGSTOP, syscall.SIGCONT

// checkPlatform returns an error on systems where private servers cannot run.
func checkPlatform() error { return nil }

// asAccount runs a process under account, or under this program's if it is nil.
func asAccount(account *credential) *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Credential: account}
}

// inGroup is asAccount in the process group pgid, or in a new group if pgid is 0.
func inGroup(pgid int, account *credential) *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pgid: pgid, Credential: account}
}

func signalPID(pid int, signal syscall.Signal) error { return syscall.Kill(pid, signal) }

// awaitStop waits until a child process has stopped.
func awaitStop(pid int) error {
	for {
		var status syscall.WaitStatus
		_, err := syscall.Wait4(pid, &status, syscall.WUNTRACED, nil)
		switch {
		case errors.Is(err, syscall.EINTR):
		case err == nil && (status.Exited() || status.Signaled()): // on macOS, Stopped misses SIGSTOP
			return errors.New("the process ended instead of stopping")
		default:
			return err
		}
	}
}

// freeBytes returns the space available in dir, or 0 if that is unknown.
func freeBytes(dir string) uint64 {
	var stat syscall.Statfs_t
	if syscall.Statfs(dir, &stat) != nil {
		return 0
	}
	return uint64(stat.Bavail) * uint64(stat.Bsize)
}
