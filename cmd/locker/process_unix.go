//go:build unix

package main

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// process is an entry of /proc.
type process struct {
	pid, parent int
	name        string
	state       rune // 0 if unknown
}

const (
	stateStopped = 'T'
	stateZombie  = 'Z'
)

// processOf parses /proc/PID/stat, which starts with "PID (NAME) STATE PARENT".
func processOf(pid int) process {
	p := process{pid: pid}
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	from, to := bytes.IndexByte(text, '('), bytes.LastIndexByte(text, ')')
	if err == nil && from >= 0 && to > from {
		p.name = string(text[from+1 : to])
		_, _ = fmt.Sscanf(string(text[to+1:]), " %c %d", &p.state, &p.parent)
	}
	return p
}

// foreignMembers returns the live members of a group that locker may not signal, such as sudo.
func foreignMembers(group int) []process {
	return slices.DeleteFunc(groupMembers(group), func(p process) bool {
		return p.state == stateZombie || !errors.Is(unix.Kill(p.pid, 0), unix.EPERM)
	})
}

// groupMembers returns the members of a process group, or nothing on a system without /proc.
func groupMembers(group int) (found []process) {
	entries, _ := os.ReadDir("/proc")
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		if id, err := unix.Getpgid(pid); err != nil || id != group {
			continue
		}
		if p := processOf(pid); p.state != 0 {
			found = append(found, p)
		}
	}
	return found
}

// ignores reports whether a process ignores a signal.
func ignores(pid int, s syscall.Signal) bool {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	for line := range strings.Lines(string(text)) {
		if mask, ok := strings.CutPrefix(line, "SigIgn:"); ok {
			ignored, err := strconv.ParseUint(strings.TrimSpace(mask), 16, 64)
			return err == nil && ignored&(1<<(s-1)) != 0
		}
	}
	return false
}
