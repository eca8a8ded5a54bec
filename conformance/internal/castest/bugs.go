package castest

// Bug is a safety bug that can be planted in a Backend.
type Bug string

// Safe plants no bug.
const Safe Bug = ""

// Bugs that show when a rival acts between two requests of a call.
const (
	// BlindCreate acquires a new key without comparing versions.
	BlindCreate Bug = "blind-create"
	// BlindReuse acquires a released key without comparing versions.
	BlindReuse Bug = "blind-reuse"
	// BlindTakeover acquires an expired key without comparing versions.
	BlindTakeover Bug = "blind-takeover"
	// BlindWaiter does not compare versions once it has had to wait.
	BlindWaiter Bug = "blind-waiter"
	// BlindExtend checks the owner and then writes without comparing versions.
	BlindExtend Bug = "blind-extend"
	// BlindRelease is BlindExtend for Release.
	BlindRelease Bug = "blind-release"
	// BlindCleanup is BlindExtend for a clean-up.
	BlindCleanup Bug = "blind-cleanup"
	// StaleToken keeps the token that it chose before a conflict.
	StaleToken Bug = "stale-token"
	// ExtendChecksOnce does not check the owner again after a conflict, and so sets the expiry of
	// a successor's lease.
	ExtendChecksOnce Bug = "extend-checks-once"
	// ReleaseClearsExpired tidies up its expired record without comparing versions.
	ReleaseClearsExpired Bug = "release-clears-expired"
)

// Bugs that show when a request or a reply is lost or late.
const (
	// RepeatKeepsExpiry gives a repeated Acquire a new Start but leaves the stored expiry.
	RepeatKeepsExpiry Bug = "repeat-keeps-expiry"
	// StartAtWrite counts a lease from the write, although its expiry is based on the read.
	StartAtWrite Bug = "start-at-write"
	// ExtendAssumesWritten treats a write with an unknown outcome as a success.
	ExtendAssumesWritten Bug = "extend-assumes-written"
	// BlindResend repeats a write with an unknown outcome without comparing versions.
	BlindResend Bug = "blind-resend"
)

// Bugs that show only with realistic parameters.
const (
	// OwnerByLabel treats requests with the same non-empty label as the same owner.
	OwnerByLabel Bug = "owner-by-label"
	// CappedTTL stores at most ten seconds, but returns the requested TTL.
	CappedTTL Bug = "capped-ttl"
	// CappedExtend is CappedTTL for Extend only.
	CappedExtend Bug = "capped-extend"
)
