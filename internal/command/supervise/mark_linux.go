//go:build !locker_portable

package supervise

import (
	"math/rand/v2"

	"golang.org/x/sys/unix"
)

// mark identifies a job's processes after this process has died and can no longer adopt them. It is
// a random value of the soft limit RLIMIT_LOCKS, which Linux has not enforced since 2.4.25. Unlike
// an environment variable or an open file, a limit survives "env -i" and daemonizing, and changes
// nothing for the job. Zero means that the job has no mark.
type mark uint64

// Marks lie between minMark and twice that, which fits the limits of a 32-bit kernel.
const minMark = 1 << 30

func newMark() mark {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_LOCKS, &limit); err != nil || limit.Max < 2*minMark || !canListProcesses() {
		return 0
	}
	return minMark + rand.N[mark](minMark)
}

// apply gives the mark to the processes that are started until restore is called. Zero removes the
// mark that this process has if it is itself part of a job.
func (m mark) apply() (restore func()) {
	var old unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_LOCKS, &old); err != nil || m == 0 && markOf(0) == 0 {
		return func() {}
	}
	limit := unix.Rlimit{Cur: uint64(m), Max: old.Max}
	if m == 0 {
		limit.Cur = old.Max
	}
	_ = unix.Setrlimit(unix.RLIMIT_LOCKS, &limit) // without a mark, the watchdog still kills the group
	return func() { _ = unix.Setrlimit(unix.RLIMIT_LOCKS, &old) }
}

func markOf(pid int) mark {
	var limit unix.Rlimit
	if err := unix.Prlimit(pid, unix.RLIMIT_LOCKS, nil, &limit); err != nil || limit.Cur < minMark || limit.Cur >= 2*minMark {
		return 0
	}
	return mark(limit.Cur)
}

// startsOtherJob reports whether parent, a process of m's job, supervises child as part of a job of
// its own. The parent has no mark while it starts its watchdog.
func (m mark) startsOtherJob(parent, child int) bool {
	inner := markOf(child)
	return inner != 0 && inner != m && inner != markOf(parent)
}
