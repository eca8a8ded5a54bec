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

// parseTicket reads --ticket, or else the variable. A run for another key ignores the variable,
// but only if it is intact: otherwise the run might be a step whose pipeline has lost its lock.
func (o *runOptions) parseTicket(cmd *cli.Command) error {
	text, explicit := cmd.String("ticket"), cmd.IsSet("ticket")
	if !explicit {
		var inEnv bool
		text, inEnv = os.LookupEnv(ticketVariable)
		if !inEnv {
			return nil
		}
		if key := locker.Ticket(text).Key(); key != "" && cmd.IsSet("key") && o.key != key {
			return nil
		}
	}
	source, remedy := "--ticket", "pass what locker acquire printed, with no quotes in the value"
	if !explicit { // the user may not know that the variable is set
		source = ticketVariable
		remedy += ", or unset the variable if this run is no step of a pipeline"
	}
	t, err := ticket.Parse(text)
	switch {
	case text == "":
		return usagef("%s is empty; did locker acquire fail? Otherwise %s", source, remedy)
	case err != nil:
		return usagef("%s is malformed; %s", source, remedy)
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
		err = j.runStep(ctx, client, held, work)
		// Another step may have attached the lock first. The next inspection tells that from its end.
		maybeOvertaken := errors.Is(err, locker.ErrTicketGone) && held.ID != tried
		if !maybeOvertaken {
			return err
		}
		tried = held.ID
	}
}

// errStepEnded makes DoAttached keep the ticket, which it does only for unfinished work.
var errStepEnded = errors.New("the pipeline has further steps")

// runStep runs work under a detached lock. It then keeps the lock for the rest of its hold, and for
// at least one TTL.
func (j *job) runStep(ctx context.Context, client *locker.Client, held locker.Holding, work func(context.Context, map[string]*locker.Lock) error) error {
	current := ticket.Fields{Key: held.Key, Token: held.Token, ID: ticket.ID(held.ID)}
	rest := min(max(held.Remaining, j.ttl), locker.MaxTTL)
	var result error
	stopSignals := func() {}
	err := client.DoAttached(ctx, locker.Ticket(current.String()), func(ctx context.Context, lock *locker.Lock) error {
		result = work(ctx, map[string]*locker.Lock{j.key: lock})
		stopSignals = j.exitAfterSignal(releaseAfterSignal) // an outage can hold the step up for all of --wait
		return errStepEnded
	}, locker.WithKeepTicket(rest))
	stopSignals()
	if errors.Is(err, errStepEnded) && !errors.Is(err, locker.ErrLost) {
		return result
	}
	return err
}

// ticketPoll is how often a run with --wait checks whether another step has ended.
const ticketPoll = 500 * time.Millisecond

// awaitTicket returns the lock of j.ticket once no other step has it. It inspects at least once.
func (j *job) awaitTicket(ctx context.Context, l locker.Locker, deadline time.Time) (locker.Holding, error) {
	for {
		inspecting, cancel := context.WithTimeout(ctx, serverTimeout)
		held, err := findTicket(inspecting, l, *j.ticket)
		cancel()
		switch id := ticket.ID(held.ID); {
		case err != nil:
		case id.IsRevoked():
			err = locker.ErrLost
		case !id.IsDetached():
			err = errors.Join(errStepRuns, &locker.HeldError{Key: held.Key, Holder: held.Holder, Remaining: held.Remaining})
		}
		temporary := errors.Is(err, errStepRuns) || isOutage(err)
		if left := time.Until(deadline); !temporary || left <= 0 || !pace.Sleep(ctx, min(ticketPoll, left)) {
			return held, err
		}
	}
}
