//go:build unix && !linux

package main

import "syscall"

// dieWithParent does nothing here. If this process dies, the kernel ends the workers that are
// already stopped, and the others exit when their input closes.
func dieWithParent(*syscall.SysProcAttr) {}
