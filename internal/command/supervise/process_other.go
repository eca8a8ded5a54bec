//go:build unix && (!linux || locker_portable)

package supervise

import "syscall"

// These systems offer no portable way to list or adopt processes, so a job is its process group.
// The build tag locker_portable selects this file on Linux, for testing.

func dieWithParent(*syscall.SysProcAttr) {}
func adoptOrphans(bool) bool             { return false }
func hasChildren() bool                  { return false }
func canListProcesses() bool             { return false }
func listProcesses() []process           { return nil }
func readProcess(int) (process, bool)    { return process{}, false }

type mark uint64

func newMark() mark                       { return 0 }
func (mark) apply() (restore func())      { return func() {} }
func (mark) startsOtherJob(_, _ int) bool { return false }
