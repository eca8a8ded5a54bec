package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/urfave/cli/v3"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/lockurl"
)

const showHelp = `Lists the held locks. EXPIRES is the time left unless the lock is renewed,
and "?" marks what the backend does not know. The list shortens long labels.

With KEY, shows that lock in full, or exits with 1 if it is free. PostgreSQL
advisory locks cannot be listed, so they require KEY. A semaphore's slots
are separate locks, named KEY, KEY#slot1, KEY#slot2 and so on.

--json prints an array of objects with the fields key, holder, id, token,
since, until and waiters. The last three are null if unknown. An advisory
lock also has a session, with the fields pid, addr and label. Passwords are
hidden where they can be recognized, except in the keys of --json.

Examples:
  locker show
  locker show report
  locker show --json | jq -r '.[].key'`

func showCommand() *cli.Command {
	return &cli.Command{
		Name:        "show",
		Usage:       "show locks and their holders",
		ArgsUsage:   "[KEY]",
		Description: showHelp,
		Flags:       []cli.Flag{&cli.BoolFlag{Name: "json", Usage: "print JSON"}},
		Action: func(ctx context.Context, cmd *cli.Command) error {
			if cmd.NArg() > 1 {
				return usagef("expected at most one key; quote a key that contains spaces")
			}
			l, err := openToInspect(ctx, cmd)
			if err != nil {
				return err
			}
			defer l.Close()
			if cmd.NArg() == 0 {
				return showAll(ctx, l, cmd.Bool("json"))
			}
			return showKey(ctx, l, cmd.Args().First(), cmd.Bool("json"))
		},
	}
}

func showAll(ctx context.Context, l locker.Locker, asJSON bool) (err error) {
	all, listErr := list(ctx, l)
	switch {
	case len(all) == 0 && listErr != nil:
	case asJSON:
		err = showJSON(all...)
	case len(all) == 0:
		_, err = fmt.Println("no locks are held")
	default:
		_, err = fmt.Print(formatTable(all, time.Now()))
	}
	return cmp.Or(err, listErr)
}

func showKey(ctx context.Context, l locker.Locker, key string, asJSON bool) error {
	h, err := inspect(ctx, l, key)
	switch {
	case err != nil:
		return err
	case h.held() && asJSON:
		return showJSON(h)
	case h.held():
		_, err = fmt.Print(formatDetails(h, time.Now()))
		return err
	case asJSON:
		err = showJSON()
	default:
		_, err = fmt.Println(display(key), "is free")
	}
	warnIfURL(key)
	return cmp.Or[error](err, exitError(exitNo))
}

type holdingJSON struct {
	Key     string       `json:"key"`
	Holder  string       `json:"holder"`
	ID      string       `json:"id"`
	Token   uint64       `json:"token"`
	Since   *time.Time   `json:"since"`
	Until   *time.Time   `json:"until"`
	Waiters *int         `json:"waiters"`
	Session *sessionJSON `json:"session,omitempty"`
}

type sessionJSON struct {
	PID   int    `json:"pid"`
	Addr  string `json:"addr"`
	Label string `json:"label"`
}

func showJSON(holdings ...holding) error {
	all := make([]holdingJSON, len(holdings))
	for i, h := range holdings {
		all[i] = holdingJSON{Key: h.Key, Holder: lockurl.Redact(h.Holder), ID: h.ID, Token: h.Token}
		if !h.Since.IsZero() {
			all[i].Since = &h.Since
		}
		if h.Remaining > 0 {
			all[i].Until = new(time.Now().Add(h.Remaining))
		}
		if h.Waiters >= 0 {
			all[i].Waiters = &h.Waiters
		}
		if s := h.session; s != nil {
			all[i].Session = &sessionJSON{PID: s.PID, Addr: s.Addr, Label: s.Label}
		}
	}
	return printJSON(os.Stdout, all, "  ")
}

// formatTable fits the locks into 80 columns. It never shortens a key, which show and break need
// in full. A long key gets a line of its own.
func formatTable(all []holding, now time.Time) string {
	const (
		row          = "%-*s  %-*s  %4s  %7s  %7s\n"
		keyAndHolder = 54 // the columns that row leaves
		maxKeyWidth  = 20
	)
	keyWidth, holderWidth := len("KEY"), len("HOLDER")
	for _, h := range all {
		if n := utf8.RuneCountInString(display(h.Key)); n <= maxKeyWidth {
			keyWidth = max(keyWidth, n)
		}
		holderWidth = max(holderWidth, utf8.RuneCountInString(h.holder()))
	}
	holderWidth = min(holderWidth, keyAndHolder-keyWidth)

	var b strings.Builder
	fmt.Fprintf(&b, row, keyWidth, "KEY", holderWidth, "HOLDER", "AGE", "EXPIRES", "WAITERS")
	for _, h := range all {
		key, age, expires, waiters := display(h.Key), "?", "?", "?"
		if utf8.RuneCountInString(key) > keyWidth {
			fmt.Fprintln(&b, key)
			key = ""
		}
		if !h.Since.IsZero() {
			age = shortDuration(now.Sub(h.Since))
		}
		if h.Remaining > 0 {
			expires = shortDuration(h.Remaining)
		}
		if h.Waiters >= 0 {
			waiters = strconv.Itoa(h.Waiters)
		}
		fmt.Fprintf(&b, row, keyWidth, key, holderWidth, shorten(h.holder(), holderWidth), age, expires, waiters)
	}
	return b.String()
}

// formatDetails describes one lock, omitting what the backend does not know.
func formatDetails(h holding, now time.Time) string {
	var b strings.Builder
	fmt.Fprintf(&b, "KEY      %s\nHOLDER   %s\n", display(h.Key), h.holder())
	if h.Token != 0 {
		fmt.Fprintf(&b, "TOKEN    %d\n", h.Token)
	}
	if !h.Since.IsZero() {
		fmt.Fprintf(&b, "SINCE    %s (%s ago)\n", h.Since.Local().Format(time.DateTime), shortDuration(now.Sub(h.Since)))
	}
	if h.Remaining > 0 {
		fmt.Fprintf(&b, "EXPIRES  in %s unless renewed\n", shortDuration(h.Remaining))
	}
	if h.Waiters >= 0 {
		fmt.Fprintf(&b, "WAITERS  %d\n", h.Waiters)
	}
	return b.String()
}

// shorten cuts the middle, so that a default label keeps the start of the host name and the pid.
func shorten(text string, width int) string {
	runes := []rune(text)
	if len(runes) <= width {
		return text
	}
	return string(runes[:(width-1)/2]) + "…" + string(runes[len(runes)-width/2:])
}

// shortDuration rounds d down to about four characters.
func shortDuration(d time.Duration) string {
	switch {
	case d < 10*time.Second:
		return fmt.Sprintf("%.1fs", max(d, 0).Truncate(100*time.Millisecond).Seconds())
	case d < 2*time.Minute:
		return fmt.Sprintf("%ds", d/time.Second)
	case d < 2*time.Hour:
		return fmt.Sprintf("%dm", d/time.Minute)
	case d < 2*day:
		return fmt.Sprintf("%dh", d/time.Hour)
	}
	return fmt.Sprintf("%dd", d/day)
}
