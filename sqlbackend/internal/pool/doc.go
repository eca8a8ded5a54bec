// Package pool runs statements on a *sql.DB. It limits how many of them the server has at once, orders
// those that wait, replaces dead connections, and lets requests share a statement. It does not know what
// a statement reads or writes.
//
// # Repeats
//
// [Run] calls its function again after these failures, without a pause. Each line has its own count.
//
//	Failure                           Had an effect?  Repeats
//	--------------------------------  --------------  ---------------------------------------------
//	rolled back by a rival            no              10; see isolation.go for their level
//	a pooler refuses that level       no              1, at the session's level
//	a wait for a lock timed out       no              1, but none at Renewing or Collecting
//	the connection is spoiled         see below       1 on an owned *sql.DB. On the application's,
//	                                                  1 more for each connection that was idle.
//	                                                  Behind a hiddenPool, up to its size.
//	no connection could be made       no              none; connect redials only after a timeout
//	the caller has left               unknown         none
//	any other                         see dberr       none
//	any, in a Grouper                 see ErrInDoubt  none; each member's caller decides
//
// A read-only server or an unfit session spoils a connection without any effect. If the connection broke,
// the watchdog gave it up, or a wait for a standby was canceled, the effect is unknown.
//
// So a function can be called again after it has had an effect, and even while the server still runs its
// earlier statement. It must be idempotent, or remember [dberr.MayHaveWritten] from one call to the next.
// Its calls never overlap.
//
// A new connection may reach the new primary. The application's pool cannot be emptied, and each of its
// idle connections may have failed in the same way. The server ends a lock wait in about half of the
// time that a call may take, which leaves room for a second. Renewals and the clean-up are batches,
// which would block their other members again.
package pool
