// Package filebackend stores locks in a local directory, for the processes of one host. It needs no
// server. It supports Linux and macOS; elsewhere [New] returns an error that matches
// [errors.ErrUnsupported].
//
// # Example
//
//	client, err := locker.Open(ctx, "file:///var/lib/myapp/locks")
//	if err != nil {
//		return err
//	}
//	err = client.Do(ctx, "invoice/42", sendInvoice)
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
// # Assumptions
//
// The backend assumes one kernel, a disk that honors fsync, and that nobody revokes the lock or deletes
// its files. After a deletion, tokens restart at the wall clock, which must have passed the last one.
//
// [safety.go] says why locks are safe under these assumptions.
//
// See docs/files.md in the repository for permissions and limits, docs/formats.md for the stored
// format, and docs/platforms.md for what is tested on each system.
//
// [safety.go]: https://github.com/locker/locker/blob/main/filebackend/safety.go
package filebackend
