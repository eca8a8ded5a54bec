package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/locker/locker"
)

const breakHelp = `Revokes a lock, after asking for confirmation. The next waiter gets the lock
at once, possibly before the holder notices the loss. Make sure that the
holder has stopped, or that the resource it writes to rejects old tokens.
The slots of a semaphore are separate locks: KEY, KEY#slot1 and so on.

Examples:
  locker break report
  locker break deploy --yes --url redis://db1:6379`

func breakCommand() *cli.Command {
	return &cli.Command{
		Name:        "break",
		Usage:       "revoke a lock",
		ArgsUsage:   "KEY",
		Description: breakHelp,
		Flags:       []cli.Flag{&cli.BoolFlag{Name: "yes", Usage: "do not ask for confirmation"}},
		Action: func(ctx context.Context, cmd *cli.Command) error {
			if cmd.NArg() != 1 || cmd.Args().First() == "" {
				return usagef("expected one key")
			}
			if err := checkSwitch("yes", cmd.Root().Args().Tail()); err != nil {
				return err
			}
			l, err := openToInspect(ctx, cmd)
			if err != nil {
				return err
			}
			defer l.Close()
			return breakLock(ctx, l, cmd.Args().First(), cmd.Bool("yes"))
		},
	}
}

// breakLock revokes the current grant of key, and never a later one.
func breakLock(ctx context.Context, l locker.Locker, key string, confirmed bool) error {
	breaker, ok := locker.As[locker.Breaker](l)
	if !ok {
		return usagef("this backend cannot break locks")
	}
	h, err := inspect(ctx, l, key)
	switch {
	case err != nil:
		return err
	case !h.held():
		printMessage("%s is free", key)
		warnIfURL(key)
		return exitError(exitNo)
	case h.Token == 0:
		return fmt.Errorf("%s is held without a token by %s; end that session with pg_terminate_backend", key, h.holder())
	}
	lock := fmt.Sprintf("%s (held by %s, token %d)", display(key), h.holder(), h.Token)
	if !confirmed {
		if err := confirmBreak(lock); err != nil {
			return err
		}
	}
	switch err := breaker.Break(ctx, h.Holding); {
	case errors.Is(err, locker.ErrLost):
		printMessage("%s was already released", lock)
		return exitError(exitNo)
	case err != nil:
		return err
	}
	_, err = fmt.Println("revoked:", lock)
	return err
}

func confirmBreak(lock string) error {
	if !isTerminal(os.Stdin) {
		return usagef("stdin is not a terminal; pass --yes")
	}
	fmt.Fprintf(os.Stderr, "Break %s? The holder may still be running. [y/N] ", lock)
	answer, _ := bufio.NewReader(os.Stdin).ReadString('\n')
	if a := strings.ToLower(strings.TrimSpace(answer)); a != "y" && a != "yes" {
		printMessage("canceled")
		return exitError(exitNo)
	}
	return nil
}
