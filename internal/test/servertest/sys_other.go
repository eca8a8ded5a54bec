//go:build !unix

package servertest

import (
	"errors"
	"fmt"
	"syscall"
)

// checkPlatform makes tests that need a private server skip. The rest of this file only lets
// their packages compile.
func checkPlatform() error { return fmt.Errorf("%w: private servers need a Unix system", ErrMissing) }

type credential struct{ Uid, Gid uint32 }

const sigStop, sigCont syscall.Signal = -1, -2

func asAccount(*credential) *syscall.SysProcAttr    { return nil }
func inGroup(int, *credential) *syscall.SysProcAttr { return nil }
func signalPID(int, syscall.Signal) error           { return errors.ErrUnsupported }
func awaitStop(int) error                           { return errors.ErrUnsupported }
func freeBytes(string) uint64                       { return 0 }
