package command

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
)

const showHelp = `Lists the held locks. EXPIRES is the time left unless the lock is renewed,
and "?" marks what the backend does not know. On a terminal, the list
shortens labels to fit.

With KEY, shows that lock in full, or exits with 1 if it is free. PostgreSQL
advisory locks cannot be listed, so they require KEY. A semaphore's slots
are separate locks, named KEY, KEY#slot1, KEY#slot2 and so on. With
--permits, show counts and lists the held ones, or exits with 1 if none is.
If readers hold a key, show counts them and describes one.

To tell a live holder from a dead one, add --watch. It returns when the lock
is renewed or ends. A live holder usually renews three times per TTL, even
if its job hangs. Nobody renews a lock that waits for a step of a pipeline,
or one that a finished job has left for --min-hold.

--json prints an array of objects with the fields key, holder, id, token,
readers, since, until and waiters. The last three are null if unknown, and
readers is 0 for an exclusive lock. An advisory lock also has a session, with
the fields pid, addr and label. Keys and labels are printed as stored, except
that text output hides the password of a URL.

Examples:
  locker show
  locker show report
  locker show report --watch 30s
  locker show backups --permits 3
  locker show --json | jq -r '.[].key'`

func showCommand() *cli.Command {
	return &cli.Command{
		Name:        "show",
		Usage:       "show locks and their holders",
		ArgsUsage:   "[KEY]",
		Description: showHelp,
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "json", Usage: "print JSON"},
			&cli.IntFlag{Name: "permits", Value: 1, Usage: "show KEY as a semaphore with `N` permits"},
			&durationFlag{Name: "watch", Usage: "wait for up to this time to see whether KEY is renewed"},
		},
		Action: func(ctx context.Context, cmd *cli.Command) error {
			if cmd.NArg() > 1 {
				return usagef("expected at most one key; quote a key that contains spaces")
			}
			if cmd.NArg() == 1 && cmd.Args().First() == "" {
				return usagef("the key is empty; omit it to list all locks")
			}
			permits := cmd.Int("permits")
			if cmd.IsSet("permits") && cmd.NArg() == 0 {
				return usagef("--permits requires a key")
			}
			if permits < 1 || permits > locker.MaxPermits {
				return usagef("--permits %d: must be between 1 and %d", permits, locker.MaxPermits)
			}
			if err := checkWatch(cmd); err != nil {
				return err
			}
			noteKey(cmd.Args().First())
			l, err := openToInspect(ctx, cmd)
			if err != nil {
				return err
			}
			defer l.Close()
			if cmd.NArg() == 0 {
				return showAll(ctx, l, cmd.Bool("json"))
			}
			if permits > 1 {
				return showPermits(ctx, l, cmd.Args().First(), permits, cmd.Bool("json"))
			}
			return showKey(ctx, l, cmd.Args().First(), cmd.Bool("json"), cmd.Duration("watch"))
		},
	}
}

func checkWatch(cmd *cli.Command) error {
	switch {
	case !cmd.IsSet("watch"):
	case cmd.Duration("watch") <= 0:
		return usagef("--watch %v: must be positive", cmd.Duration("watch"))
	case cmd.NArg() == 0 || cmd.Bool("json") || cmd.Int("permits") > 1:
		return usagef("--watch requires a key, and cannot be combined with --json or --permits")
	}
	return nil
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
		_, err = fmt.Print(formatTable(all, time.Now(), terminalWidth(os.Stdout)))
	}
	return cmp.Or(err, listErr)
}

func showKey(ctx context.Context, l locker.Locker, key string, asJSON bool, watch time.Duration) error {
	h, err := inspect(ctx, l, key)
	switch {
	case err != nil:
		return err
	case h.held() && asJSON:
		return showJSON(h)
	case h.held():
		if _, err := fmt.Print(formatDetails(h, time.Now())); err != nil {
			return err
		}
		return showRenewal(ctx, l, h, watch)
	case asJSON:
		err = showJSON()
	default:
		_, err = fmt.Println(display(key), "is free")
	}
	adviseIfURL(key)
	return cmp.Or[error](err, exitError(exitNo))
}

func showPermits(ctx context.Context, l locker.Locker, key string, permits int, asJSON bool) error {
	client, err := locker.New(l)
	if err != nil {
		return err
	}
	defer client.Close()
	slots, err := client.InspectPermits(ctx, key, permits)
	if err != nil {
		return err
	}
	all := make([]holding, len(slots))
	for i, slot := range slots {
		all[i].Holding = slot
	}
	if asJSON {
		err = showJSON(all...)
	} else {
		text := fmt.Sprintf("%d of %d permits of %s are held\n", len(all), permits, display(key))
		if len(all) > 0 {
			text += formatTable(all, time.Now(), terminalWidth(os.Stdout))
		}
		_, err = fmt.Print(text)
	}
	if err == nil && len(all) == 0 {
		return exitError(exitNo)
	}
	return err
}

type holdingJSON struct {
	Key     string       `json:"key"`
	Holder  string       `json:"holder"`
	ID      string       `json:"id"`
	Token   uint64       `json:"token"`
	Since   *time.Time   `json:"since"`
	Until   *time.Time   `json:"until"`
	Waiters *int         `json:"waiters"`
	Readers int          `json:"readers"`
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
		all[i] = holdingJSON{Key: h.Key, Holder: h.Holder, ID: h.ID, Token: h.Token, Readers: h.Readers}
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

// formatTable lists the locks, one on each line if width is 0. Otherwise it fits them into width
// columns: it shortens labels, and gives a long key a line of its own, because show and break need
// keys in full.
func formatTable(all []holding, now time.Time, width int) string {
	const (
		row            = "%-*s  %-*s  %*v  %4s  %7s  %7s\n"
		fixedWidth     = 28 // the gaps and the last three columns
		maxKeyWidth    = 20
		minHolderWidth = 12
	)
	keyWidth, holderWidth, tokenWidth := len("KEY"), len("HOLDER"), len("TOKEN")
	for _, h := range all {
		if n := utf8.RuneCountInString(display(h.Key)); n <= maxKeyWidth || width == 0 {
			keyWidth = max(keyWidth, n)
		}
		holderWidth = max(holderWidth, utf8.RuneCountInString(h.holders()))
		tokenWidth = max(tokenWidth, len(strconv.FormatUint(h.Token, 10)))
	}
	if width > 0 {
		holderWidth = min(holderWidth, max(width-fixedWidth-keyWidth-tokenWidth, minHolderWidth))
	}

	var b strings.Builder
	fmt.Fprintf(&b, row, keyWidth, "KEY", holderWidth, "HOLDER", tokenWidth, "TOKEN", "AGE", "EXPIRES", "WAITERS")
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
		fmt.Fprintf(&b, row, keyWidth, key, holderWidth, shorten(h.holders(), holderWidth), tokenWidth, h.Token, age, expires, waiters)
	}
	return b.String()
}

// formatDetails describes one lock, omitting what the backend does not know.
func formatDetails(h holding, now time.Time) string {
	var b strings.Builder
	fmt.Fprintf(&b, "KEY      %s\nHOLDER   %s\n", display(h.Key), h.holder())
	if h.Readers > 0 {
		fmt.Fprintf(&b, "READERS  %d\n", h.Readers)
	}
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
