package command

// # Why it is safe
//
// It assumes the Client's argument in the root's safety.go, and a server that keeps the key through the
// margin after the lock's deadline. Locker must get to run, and SIGKILL must take effect, within that
// margin. The job's processes must be ones that locker can find and signal;
// docs/internals/supervision.md lists the others.
//
// Then a job that must stop has ended before its key can pass on. There are two exceptions, in which
// only the fencing token protects the resource. If the server frees a key early, as after a break
// with --force, the job still gets its grace period, up to the deadline. After a suspend of the machine,
// it can run for resumeCheck. The table internal/test/safety/command.txt removes each condition.
//
// How long the job has (run.go, run_child.go):
//
//   - While renewals fail, the job gets SIGTERM one grace period before the deadline, or at its start
//     if that is later. It gets SIGKILL when any of its locks expires. Checks: TestTimeLeftForTheJob.
//   - After any other loss, including --max-hold and a safe break, the grace period ends at the
//     deadline at the latest. Checks: TestTimeLeftForTheJob.
//   - Timers stop during a suspend. So the boot clock is read every resumeCheck, both for the valid
//     locks and for the grace period after a loss. Checks: TestTimeLeftForTheJob.
//
// How all of it ends (package supervise):
//
//   - SIGKILL comes at the earliest time that was asked for, and does not wait for a scan of the
//     processes. Checks: TestKillIsNeverPostponed, TestKillDoesNotWaitForAScan.
//   - The locks are released only after Run has returned. After a signal or a loss, Run returns only
//     when no process is left. On Linux it adopts orphans, so that it finds those that have left the
//     group. Elsewhere it awaits the group. Checks: TestStepOutsideTheGroup,
//     TestNothingOutlivesAnEndedJob, TestGroupIsAwaitedWithoutProc.
//   - After a normal exit, Run returns only when nothing runs in the leader's group. A leader that exits
//     with 0 after SIGHUP or SIGINT has outlived the signal, as under nohup, so that is a normal exit. So
//     is that of one that traps the terminal's Ctrl-C, unless it exits with 130.
//     Checks: TestBackgroundStepKeepsTheLock, TestTrappedCtrlC.
//   - Ctrl-Z stops the whole job before it stops locker, and scans until it finds no new process.
//     Afterwards the job continues only if its locks are valid, or for what is left of a grace period.
//     Checks: TestStepIsSuspended, TestSweepRepeats, TestOnlyAValidJobIsResumed.
//   - If locker dies, the watchdog kills the job's group and every process with its mark. On Linux the
//     kernel kills the leader, also before the watchdog has started, unless the leader has changed its
//     user: that clears the parent-death signal. Checks: TestStepAfterLockerIsKilled,
//     TestStepUnderSuAfterLockerIsKilled, TestKilledYoung.
