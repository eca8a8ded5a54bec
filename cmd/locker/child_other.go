//go:build !unix

package main

import (
	"errors"
	"os"
)

// Without Unix process groups, locker cannot keep a command from outliving its lock.
const canSupervise = false

var forwarded []os.Signal

func (*job) supervise() childExit { return childExit{err: errors.ErrUnsupported} }

func endsWait(os.Signal) bool { return true }

func (signalError) die() {}

func isTerminal(f *os.File) bool {
	info, err := f.Stat()
	return err == nil && info.Mode()&os.ModeCharDevice != 0
}
