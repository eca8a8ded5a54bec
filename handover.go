package locker

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/internal/ticket"
)

// A Ticket stands for a lock that [Lock.Detach] has left on the server, and [Client.Attach] exchanges
// it for that lock once. It is one word of ASCII, which fits a message, JSON or an environment
// variable. It contains the key but no credentials, and later releases will accept it.
type Ticket string

// Key returns the lock's key, or "" if the ticket is malformed.
func (t Ticket) Key() string {
	fields, _ := ticket.Parse(string(t))
	return fields.Key
}

// Token returns the lock's fencing token, or 0 if the ticket is malformed. Pass it and the key to
// [Client.Break] to end the lock without attaching.
func (t Ticket) Token() uint64 {
	fields, _ := ticket.Parse(string(t))
	return fields.Token
}

func wrapTransferError(op, key string, err error) error {
	if outer, ok := err.(*Error); ok { //nolint:errorlint // replaces only the outermost operation
		return &Error{Op: op, Key: key, Backend: outer.Backend, Err: outer.Err}
	}
	return &Error{Op: op, Key: key, Err: err}
}

// maxTransferErrors is how many errors other than an outage show that a transfer cannot succeed.
const maxTransferErrors = 3

// repeatTransfer calls transfer until its outcome is known, the attempts are used up or ctx is done.
func repeatTransfer(ctx context.Context, tries attempts, transfer func(context.Context) error) error {
	otherErrors := 0
	for retries := 0; ; retries++ {
		call := within(ctx, nil, tries.begin(ctx))
		err := transfer(call)
		call.end()
		if isFinalResult(err) {
			return err
		}
		err = markSilence(err)
		if !errors.Is(err, ErrUnavailable) {
			otherErrors++
		}
		if otherErrors == maxTransferErrors {
			return err
		}
		delay := pace.Jitter(outageBackoff.Delay(retries))
		if !tries.retryAfter(delay) || !pace.Sleep(ctx, delay) {
			return fmt.Errorf("%w: %w", cmp.Or(ctx.Err(), context.DeadlineExceeded), err)
		}
	}
}

// markSilence is like markOutage for the error of an attempt, which may also have timed out.
func markSilence(err error) error {
	if errors.Is(err, context.DeadlineExceeded) {
		return unavailable(err)
	}
	return markOutage(err)
}
