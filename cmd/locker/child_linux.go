package main

import "syscall"

// dieWithParent makes the kernel kill the child if locker dies.
func dieWithParent(a *syscall.SysProcAttr) { a.Pdeathsig = syscall.SIGKILL }
