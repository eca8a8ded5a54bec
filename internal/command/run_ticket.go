package command

import (
	"context"
	"errors"
	"os"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/internal/ticket"
)

// parseTicket reads --ticket, or else the variable. A run for another key ignores the variable.
func (o *runOptions) parseTicket(cmd *cli.Command) error {
	text, explicit := cmd.String("ticket"), cmd.IsSet("ticket")
	if !explicit {
		var inEnv bool
		text, inEnv = os.LookupEnv(ticketVariable)
		if !inEnv || cmd.IsSet("key") && o.key != locker.Ticket(text).Key() {
			return nil
		}
	}
	source := ticketVariable // for messages, because the user may not know that it is set
	if cmd.IsSet("ticket") {
		source = "--ticket"
	}
	if text == "" {
		return usagef("%s is empty; did locker acquire fail?", source)
	}
	t, err := ticket.Parse(text)
	switch {
	case err != nil:
		return usageError{err}
	case cmd.IsSet("key") && o.key != t.Key:
		return usagef("the ticket is for the key %q, not for --key %q", t.Key, o.key)
	case len(o.extraKeys) > 0, o.permits > 1, o.shared, o.minHold > 0:
		return usagef("%s cannot be combined with --extra-key, --permits, --shared or --min-hold", source)
	}
	o.key, o.ticket = t.Key, &t
	return nil
}

// errStepRuns means that another run has the ticket's lock, or had it when it was killed.
var errStepRuns = errors.New("another step has the lock")

// underTicket is like [locker.Client.DoAll] for the lock of j.ticket. Afterwards it detaches the lock
// again, so that the same ticket serves the next step.
func (j *job) underTicket(ctx context.Context, client *locker.Client, work func(context.Context, map[string]*locker.Lock) error) error {
	deadline := time.Now().Add(j.wait)
	tried := ""
	for {
		held, err := j.awaitTicket(ctx, client.Locker(), deadline)
		if err != nil {
			return err
		}
		current := ticket.Fields{Key: held.Key, Token: held.Token, ID: ticket.ID(held.ID)}
		attached := false
		err = client.DoAttached(ctx, locker.Ticket(current.String()), func(ctx context.Context, lock *locker.Lock) error {
			attached = true
			err := work(ctx, map[string]*locker.Lock{j.key: lock})
			j.keepForNextStep(ctx, lock, held.Remaining)
			return err
		})
		// Another step may have attached the lock first. The next look tells that from its end.
		maybeOvertaken := !attached && errors.Is(err, locker.ErrLost) && held.ID != tried
		if !maybeOvertaken {
			return err
		}
		tried = held.ID
	}
}

// keepForNextStep detaches a valid lock for the rest of its hold, and for at least one TTL.
func (j *job) keepForNextStep(ctx context.Context, lock *locker.Lock, rest time.Duration) {
	if lock.Err() != nil {
		return
	}
	_, err := lock.Detach(ctx, min(max(rest, j.ttl), locker.MaxTTL))
	if err != nil && !errors.Is(err, locker.ErrLost) { // the caller reports a loss
		warn("the lock was not kept for the next step: %s", describe(err))
	}
}

// ticketPoll is how often a run with --wait looks whether another step has ended.
const ticketPoll = 500 * time.Millisecond

// awaitTicket returns the lock of j.ticket once no other step has it. It looks at least once.
func (j *job) awaitTicket(ctx context.Context, l locker.Locker, deadline time.Time) (locker.Holding, error) {
	for {
		looking, cancel := context.WithTimeout(ctx, serverTimeout)
		held, err := findTicket(looking, l, *j.ticket)
		cancel()
		if err == nil && !ticket.ID(held.ID).IsDetached() {
			err = errors.Join(errStepRuns, &locker.HeldError{Key: held.Key, Holder: held.Holder, Remaining: held.Remaining})
		}
		temporary := errors.Is(err, errStepRuns) || isOutage(err)
		if left := time.Until(deadline); !temporary || left <= 0 || !pace.Sleep(ctx, min(ticketPoll, left)) {
			return held, err
		}
	}
}
