package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"
	"unicode"
	"unicode/utf16"

	"github.com/locker/locker/internal/lockurl"
)

// commandName prefixes messages. It is set before a command starts.
var commandName = "locker"

// derivedKey shortens a key made from the job's arguments, any of which may be a secret.
var derivedKey = strings.NewReplacer()

func hideArguments(key, program string) {
	derivedKey = strings.NewReplacer(escape(key), program+" ...", key, program+" ...")
}

// printMessage prints one line on standard error.
func printMessage(format string, args ...any) {
	text := redactArgs(derivedKey.Replace(fmt.Sprintf(format, args...)), os.Args[1:])
	fmt.Fprintf(os.Stderr, "%s: %s\n", commandName, printable(strings.ReplaceAll(text, "\n", "; ")))
}

// warned holds the warnings printed so far, because opening a backend repeats those about its URL.
var warned sync.Map

func warn(format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	if _, repeated := warned.LoadOrStore(text, nil); !repeated {
		printMessage("warning: %s", text)
	}
}

// redactArgs hides the passwords of the arguments that text repeats. Redacting all of text would
// garble advice such as "write redis://:PASSWORD@host".
func redactArgs(text string, args []string) string {
	for _, arg := range args {
		arg = strings.TrimLeft(strings.TrimSpace(arg), "-")
		name, value, _ := strings.Cut(arg, "=")
		for _, part := range []string{arg, value, name} {
			if safe := lockurl.Redact(part); safe != part {
				text = strings.NewReplacer(escape(part), escape(safe), part, safe).Replace(text)
			}
		}
	}
	return text
}

// escape returns s as %q prints it, without the quotes.
func escape(s string) string {
	quoted := strconv.Quote(s)
	return quoted[1 : len(quoted)-1]
}

// printable replaces the characters with which text could control a terminal.
func printable(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return '?'
	}, text)
}

// display prepares a key or a label, which any client may have written, for a terminal.
func display(text string) string { return printable(lockurl.Redact(text)) }

// printJSON also escapes the control characters that JSON allows but terminals interpret.
func printJSON(w io.Writer, value any, indent string) error {
	var raw, safe strings.Builder
	encoder := json.NewEncoder(&raw)
	encoder.SetIndent("", indent)
	if err := encoder.Encode(value); err != nil {
		return err
	}
	for _, r := range raw.String() {
		if r == '\n' || unicode.IsPrint(r) {
			safe.WriteRune(r)
			continue
		}
		for _, unit := range utf16.AppendRune(nil, r) {
			fmt.Fprintf(&safe, `\u%04x`, unit)
		}
	}
	_, err := io.WriteString(w, safe.String())
	return err
}

// longWait is how long a wait lasts before it is explained.
const longWait = time.Second

// afterLongWait calls explain after longWait, if standard error is a terminal.
func afterLongWait(explain func(context.Context)) (stop func()) {
	return background(func(ctx context.Context) {
		if isTerminal(os.Stderr) && sleep(ctx, longWait) {
			explain(ctx)
		}
	})
}

// sleep waits for d. It returns false if ctx is done first.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.NewTimer(d).C:
		return true
	case <-ctx.Done():
		return false
	}
}

// color is an ANSI graphics code.
type color int

const (
	faint color = 2
	red   color = 31
	green color = 32
)

// paint colors text if f is a terminal and NO_COLOR (https://no-color.org) is not set.
func (c color) paint(f *os.File, text string) string {
	if os.Getenv("NO_COLOR") != "" || os.Getenv("TERM") == "dumb" || !isTerminal(f) {
		return text
	}
	return fmt.Sprintf("\x1b[%dm%s\x1b[0m", c, text)
}
