package command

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
If readers hold the key, all are revoked. If it still has readers after that,
because new ones have arrived, break exits with 1.

Examples:
  locker break report
  locker break deploy --yes --url redis://db1:6379`

func breakCommand(line *commandLine) *cli.Command {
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
			if err := line.checkSwitch("yes"); err != nil {
				return err
			}
			noteKey(cmd.Args().First())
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
		printMessage("%s is free", display(key))
		adviseIfURL(key)
		return exitError(exitNo)
	case h.Token == 0:
		return fmt.Errorf("%s is held without a token by %s; end that session with pg_terminate_backend", key, h.holder())
	}
	lock := fmt.Sprintf("%s (held by %s, token %d)", display(key), h.holders(), h.Token)
	if !confirmed {
		if err := confirm("Break " + lock + "? The holder may still be running."); err != nil {
			return err
		}
	}
	if h.Readers > 0 {
		return breakReaders(ctx, l, breaker, h)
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

// breakReaders revokes as many readers as h counts, and never a writer. A backend names one reader at
// a time.
func breakReaders(ctx context.Context, l locker.Locker, breaker locker.Breaker, h holding) (err error) {
	key, revoked := h.Key, 0
	for left := h.Readers; left > 0 && h.Readers > 0; left-- {
		switch err := breaker.Break(ctx, h.Holding); {
		case err == nil:
			revoked++
			fmt.Printf("revoked: %s (reader %s, token %d)\n", display(key), h.holder(), h.Token)
		case !errors.Is(err, locker.ErrLost):
			return err
		}
		if h, err = inspect(ctx, l, key); err != nil {
			return err
		}
	}
	switch {
	case h.Readers > 0:
		printMessage("%s is still held by %s", display(key), h.holders())
	case revoked == 0:
		printMessage("%s was already released", display(key))
	default:
		return nil
	}
	return exitError(exitNo)
}

func confirm(question string) error {
	if !isTerminal(os.Stdin) {
		return usagef("stdin is not a terminal; pass --yes")
	}
	fmt.Fprintf(os.Stderr, "%s [y/N] ", question)
	answer, _ := bufio.NewReader(os.Stdin).ReadString('\n')
	if a := strings.ToLower(strings.TrimSpace(answer)); a != "y" && a != "yes" {
		printMessage("canceled")
		return exitError(exitNo)
	}
	return nil
}
