//go:build unix

package checks

import "golang.org/x/sys/unix"

// stop pauses the process. It waits until all threads have stopped, which the signal alone does not
// ensure.
func (c *child) stop() {
	c.signal(unix.SIGSTOP)
	var status unix.WaitStatus
	for {
		_, err := unix.Wait4(c.process.Process.Pid, &status, unix.WUNTRACED, nil)
		switch {
		case err == unix.EINTR:
			continue
		case err != nil || status.Exited() || status.Signaled(): // on macOS, Stopped misses SIGSTOP
			c.t.Fatalf(Hygiene, "child process: it did not stop: %v, status %#x", err, status)
		}
		return
	}
}

// resume undoes stop.
func (c *child) resume() { c.signal(unix.SIGCONT) }

func (c *child) signal(s unix.Signal) {
	if err := c.process.Process.Signal(s); err != nil {
		c.t.Fatalf(Hygiene, "child process: %v: %v", s, err)
	}
}
