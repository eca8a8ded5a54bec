//go:build unix

package supervise

import (
	"os"
	"os/signal"

	"golang.org/x/sys/unix"
)

// terminal is the controlling terminal. A nil *terminal means that there is none.
type terminal struct {
	file *os.File
	lent bool // to the job
}

func openTerminal() *terminal {
	file, err := os.OpenFile("/dev/tty", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		return nil
	}
	return &terminal{file: file}
}

// ours reports whether locker's process group is in the foreground.
func (t *terminal) ours() bool {
	if t == nil {
		return false
	}
	group, err := unix.IoctlGetInt(int(t.file.Fd()), unix.TIOCGPGRP)
	return err == nil && group == unix.Getpgrp()
}

func (t *terminal) isLent() bool { return t != nil && t.lent }

// give puts another process group in the foreground.
func (t *terminal) give(group int) {
	t.lent = true
	t.setForeground(group)
}

// take returns locker to the foreground, and reports whether the terminal was lent.
func (t *terminal) take() bool {
	if !t.isLent() {
		return false
	}
	t.lent = false
	t.setForeground(unix.Getpgrp())
	return true
}

// setForeground ignores SIGTTOU, which would stop a caller in the background.
func (t *terminal) setForeground(group int) {
	signal.Ignore(unix.SIGTTOU) // permanent: signal.Reset does not undo it
	_ = unix.IoctlSetPointerInt(int(t.file.Fd()), unix.TIOCSPGRP, group)
}

// catchSIGTTOU keeps a new job from inheriting the ignored SIGTTOU that an earlier job has left.
func catchSIGTTOU() (restore func()) {
	if !signal.Ignored(unix.SIGTTOU) {
		return func() {}
	}
	signal.Notify(make(chan os.Signal, 1), unix.SIGTTOU)
	return func() { signal.Ignore(unix.SIGTTOU) }
}
