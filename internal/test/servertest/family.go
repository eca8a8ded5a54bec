package servertest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"syscall"
)

// signalChildren signals the server's child processes, if it has any. It waits until all have
// stopped or continued, because a pending signal is not yet a fault.
func (p *process) signalChildren(signal syscall.Signal) error {
	if !p.family {
		return nil
	}
	for {
		states, err := p.children()
		if err != nil {
			return err
		}
		late := 0
		for pid, state := range states {
			stopped := strings.HasPrefix(state, "T")
			if dead := strings.HasPrefix(state, "Z"); dead || signal == sigStop && stopped || signal == sigCont && !stopped {
				continue
			}
			late++
			if err := signalPID(pid, signal); err != nil && !errors.Is(err, syscall.ESRCH) {
				return fmt.Errorf("signal its process %d: %w", pid, err)
			}
		}
		if late == 0 {
			return nil
		}
	}
}

// children returns the ps state of each of the server's processes.
func (p *process) children() (map[int]string, error) {
	out, err := exec.CommandContext(context.Background(), "ps", "-A", "-o", "pid=", "-o", "ppid=", "-o", "state=").Output()
	if err != nil {
		return nil, fmt.Errorf("ps (of the package procps): %w", err)
	}
	states := make(map[int]string)
	for line := range bytes.Lines(out) {
		var pid, parent int
		var state string
		if _, err := fmt.Sscan(string(line), &pid, &parent, &state); err == nil && parent == p.cmd.Process.Pid {
			states[pid] = state
		}
	}
	return states, nil
}
