package command

import (
	"context"
	"errors"
	"os"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/ticket"
)

const releaseHelp = `Ends the lock of a ticket from "locker acquire", and never a later one.
Without TICKET it reads LOCKER_TICKET. It retries an outage for 15s. The exit
code is 76 if the lock had already ended.

A step that still runs under the lock is stopped. The key stays locked until
that step has ended or its TTL has run out. Release waits for that, for up to
a minute, and then says if the key is still locked.

Example:
  locker release "$ticket"`

func releaseCommand() *cli.Command {
	return &cli.Command{
		Name:        "release",
		Usage:       "end the lock of a ticket",
		ArgsUsage:   "[TICKET]",
		Description: releaseHelp,
		Action: func(ctx context.Context, cmd *cli.Command) error {
			text := os.Getenv(ticketVariable)
			switch {
			case cmd.NArg() == 1:
				text = cmd.Args().First()
			case cmd.NArg() > 1 || text == "":
				return usagef("expected one ticket, or %s", ticketVariable)
			}
			t, err := ticket.Parse(text)
			if err != nil {
				return usageError{err}
			}
			target, err := sharedTarget(cmd)
			if err != nil {
				return err
			}
			l, _, err := target.withoutDDL().connect(ctx, nil, outageWait)
			if err != nil {
				return err
			}
			defer l.Close()
			return releaseTicket(ctx, l, cmd.String("url"), t)
		},
	}
}

func releaseTicket(ctx context.Context, l locker.Locker, url string, t ticket.Fields) error {
	find := func(ctx context.Context) (locker.Holding, error) { return findTicket(ctx, l, t) }
	_, err := revoke(ctx, l, url, find, time.Minute)
	if errors.Is(err, locker.ErrLost) {
		printMessage("%s", ticketEnded(t))
		return exitError(exitLost)
	}
	return err
}
