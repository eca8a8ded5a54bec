package main

import "syscall"

// dieWithParent makes the kernel kill a worker if this process dies, even one that is just being stopped.
func dieWithParent(a *syscall.SysProcAttr) { a.Pdeathsig = syscall.SIGKILL }
