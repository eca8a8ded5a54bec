//go:build unix && !linux

package main

import "syscall"

// dieWithParent does nothing on these systems, which rely on the watchdog.
func dieWithParent(*syscall.SysProcAttr) {}
