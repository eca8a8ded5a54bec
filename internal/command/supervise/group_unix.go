//go:build unix

package supervise

import (
	"errors"
	"time"

	"golang.org/x/sys/unix"
)

// Where processes cannot be listed, a job is its process group. Only the result of a signal to the
// whole group then shows what is left of it:
//
//	the group has                   signal 0   SIGCONT
//	no process                      ESRCH      ESRCH
//	a process of this user          success    success
//	only processes of other users   EPERM      success, because they are in this session
//	only zombies, on macOS          EPERM      EPERM
//
// The last row is from killpg1 in XNU's bsd/kern/kern_sig.c. Linux treats a zombie like a live
// process of its user.

// reapTimeout is how long a group is waited for after SIGKILL. A process that has had the signal runs
// no more code, but stays in the group as a zombie until its parent reaps it, which may be never. One
// that is stuck in the kernel looks the same.
const reapTimeout = time.Second

// windDownGroup is windDown for a job whose processes cannot be listed. It cannot tell those that
// clean up from those that ignore the signal, so all have the same time until SIGKILL.
func (j *job) windDownGroup() (gone bool) {
	if j.tree.groupIsEmpty() {
		return true
	}
	if j.killedAt.IsZero() {
		if j.kill == nil { // otherwise Stop or an earlier call has set the time
			j.killWithin(j.Grace)
		}
		if j.Valid() {
			j.tree.resume() // a stopped process cannot exit
		}
		return false
	}
	j.tree.signalGroup(unix.SIGKILL) // in case the first missed a process that was being forked
	if time.Since(j.killedAt) < reapTimeout {
		return false
	}
	if !j.tree.groupIsForeign() {
		return true
	}
	if !j.reportedForeign {
		j.reportedForeign = true
		j.Report(ErrForeignGroup)
	}
	return false
}

func (t *tree) groupIsEmpty() bool { return errors.Is(unix.Kill(-t.leader, 0), unix.ESRCH) }

// groupIsForeign reports whether all that is left of the group runs as another user, and so cannot be killed.
func (t *tree) groupIsForeign() bool {
	return errors.Is(unix.Kill(-t.leader, 0), unix.EPERM) && unix.Kill(-t.leader, unix.SIGCONT) == nil
}
