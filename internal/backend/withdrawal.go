package backend

import "github.com/locker/locker"

// IsWithdrawal reports whether a Release of the lease undoes an Acquire whose caller never saw a grant.
func IsWithdrawal(lease locker.Lease) bool { return lease.Token == 0 && lease.State == nil }
