// Package filebackend stores locks in a local directory, for the processes of one host. It needs no
// server. It supports Linux and macOS; elsewhere [New] returns an error that matches
// [errors.ErrUnsupported].
//
// # URLs
//
// Importing the package registers the scheme "file" with [locker.Open]:
//
//	file:///var/lib/myapp/locks    that directory
//	file:                          the user's default directory, ~/.local/state/locker
//
// # Guarantees
//
// Waiters are served in order of arrival, and dead waiters are skipped. Readers share a lock, but
// do not pass a waiting writer. A dead holder's lock is freed when its TTL ends or the host
// reboots. Fencing tokens keep increasing across crashes and reboots. [Guard] checks them when you
// write files.
//
// All processes must share one kernel and its clock. Network file systems, directories shared with
// virtual machines, and time namespaces are refused where they can be detected.
//
// # Why it is safe
//
// Every update of a key runs under the same flock(2), and grants the key only if no unexpired lease
// excludes the request. Leases expire by the boot clock, which cannot be set, so the holder's
// deadline comes first. A reboot ends the holders along with their locks. A key's tokens come from
// one counter, under that same flock. The counter reserves them in blocks, and syncs each
// reservation to disk before using it, so a crash can skip tokens but not repeat them. This assumes
// one kernel, a disk that honors fsync, and that nobody revokes the lock or deletes its files.
// After a deletion, tokens restart at the wall clock, which must have passed the last one.
//
// # Implementation
//
// Each held lock is a state file that lists the holders and the waiters. A process updates it under
// flock(2) and commits with one rename or unlink, so a killed process leaves either the old state
// or the new one. The releasing process grants the lock to the first waiter and wakes it through a
// file that the waiter watches.
//
// See docs/files.md in the repository for permissions and limits, docs/formats.md for the stored
// format, and docs/platforms.md for what is tested on each system.
package filebackend
