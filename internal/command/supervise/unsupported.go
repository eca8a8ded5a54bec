//go:build !unix

package supervise

import (
	"errors"
	"os"
	"syscall"
)

// Supported reports whether [Run] works on this system. It needs Unix process groups.
const Supported = false

// Run returns [errors.ErrUnsupported].
func Run(Command) (Exit, error) { return Exit{}, errors.ErrUnsupported }

// Die does nothing on this system.
func Die(syscall.Signal, bool) {}

var forwarded []os.Signal

func endsWait(os.Signal) bool { return true }
