package locker

import (
	"errors"
	"fmt"
	"strings"
	"time"
)

// These errors are usually wrapped. Test for them with [errors.Is].
var (
	// ErrHeld means that the key has another holder. See [HeldError].
	ErrHeld = errors.New("locker: held by another")
	// ErrUnavailable means that the server could not be reached or cannot serve requests for now,
	// as during a restart or a failover. The same call may succeed later.
	ErrUnavailable = errors.New("locker: server unavailable")
	// ErrRefused is for backend authors. It means that a request was never sent, or that the server
	// rejected it; see [Refuser]. Programs should not test for it, because a Client's error can
	// combine several calls.
	ErrRefused = errors.New("locker: request refused")
	// ErrLost means that a lock ended without being released. See [LostError].
	ErrLost = errors.New("locker: lock lost")
	// ErrTicketGone means that a [Ticket] could not be attached, so no work has run. It matches ErrLost.
	ErrTicketGone = fmt.Errorf("the ticket has been used, has expired, or belongs to another server or prefix: %w", ErrLost)
	// ErrReleased is the cause with which Release and Detach cancel a Lock's context.
	ErrReleased = errors.New("locker: lock released")
	// ErrClosed means that the Client or Locker was closed.
	ErrClosed = errors.New("locker: closed")
	// ErrStaleToken is returned by a guard or a RecordStore that has seen a newer token. The writer
	// has lost its lock.
	ErrStaleToken = errors.New("locker: stale fencing token")
)

// HeldError describes the holder of a key that could not be acquired. It matches [ErrHeld].
type HeldError struct {
	Key       string
	Holder    string        // the holder's label; "" if unknown
	Remaining time.Duration // time until the lease expires unless renewed; 0 if unknown
}

// Error returns a message with the key and, if known, the holder and the remaining time.
func (e *HeldError) Error() string {
	msg := fmt.Sprintf("locker: %q is held by another", e.Key)
	if e.Holder != "" {
		msg = fmt.Sprintf("locker: %q is held by %q", e.Key, e.Holder)
	}
	if e.Remaining > 0 {
		msg += fmt.Sprintf(" for another %v unless renewed", e.Remaining.Round(time.Millisecond))
	}
	return msg
}

// Is reports whether target is [ErrHeld].
func (e *HeldError) Is(target error) bool { return target == ErrHeld }

// LostError records which lock was lost and why. It is the cause with which a lost [Lock] cancels
// its context. It matches [ErrLost].
type LostError struct {
	Key    string
	Token  uint64
	Reason Reason
}

// Error returns a message with the key, the token and the reason. After an expiry it also says for how
// long the lock was not renewed, and why. It also says if the server has lost its data. That text is for
// people, and a copy of e lacks it.
func (e *LostError) Error() string {
	msg := fmt.Sprintf("locker: lock %q (token %d) lost: %v", e.Key, e.Token, e.Reason)
	if cause := e.cause(); cause != "" {
		msg += ": " + cause
	}
	return msg
}

// Is reports whether target is [ErrLost].
func (e *LostError) Is(target error) bool { return target == ErrLost }

// Reason says why a lock was lost.
type Reason uint8

// The reasons for a loss.
const (
	ReasonExpired      Reason = iota + 1 // the deadline passed before a renewal succeeded
	ReasonTaken                          // the server reported that the lock is no longer held
	ReasonDisconnected                   // the session or connection that held the lock ended
	ReasonMaxHold                        // the limit set by WithMaxHold was reached
	ReasonClosed                         // the Client was closed
)

// String returns "expired", "taken", "disconnected", "max hold" or "closed".
func (r Reason) String() string {
	names := [...]string{"", "expired", "taken", "disconnected", "max hold", "closed"}
	if r > 0 && int(r) < len(names) {
		return names[r]
	}
	return fmt.Sprintf("Reason(%d)", uint8(r))
}

// Error records an error and the operation, key and backend that caused it.
type Error struct {
	Op      string // such as "open", "acquire", "extend", "release", "do" or "guard"
	Key     string // "" if the operation has no key
	Backend string // Capabilities.Backend; "" if the call did not reach a backend
	Err     error  // never contains a password
}

// Error returns a message such as
//
//	locker: redis: acquire "invoice/42": connection refused
//
// It quotes only the beginning of a key that is too long.
func (e *Error) Error() string {
	var b strings.Builder
	b.WriteString("locker: ")
	if e.Backend != "" {
		b.WriteString(e.Backend + ": ")
	}
	b.WriteString(e.Op)
	switch {
	case len(e.Key) > MaxKeyLength:
		fmt.Fprintf(&b, " %.40q...", e.Key)
	case e.Key != "":
		fmt.Fprintf(&b, " %q", e.Key)
	}
	b.WriteString(": ")
	if e.Err != nil {
		b.WriteString(strings.TrimPrefix(e.Err.Error(), "locker: "))
	}
	return b.String()
}

// Unwrap returns e.Err.
func (e *Error) Unwrap() error { return e.Err }
