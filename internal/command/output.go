package command

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode"
	"unicode/utf16"

	"golang.org/x/term"

	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/internal/shellword"
)

// commandName prefixes messages. It is set before a command starts.
var commandName = "locker"

// printMessage prints one line on standard error.
func printMessage(format string, args ...any) {
	fmt.Fprintln(os.Stderr, messageLine(fmt.Sprintf(format, args...)))
}

// printWithCommand prints a message, and then a command alone on its line, so that it can be pasted.
// The command is not redacted, so it must contain no secret.
func printWithCommand(message, command string) {
	fmt.Fprintf(os.Stderr, "%s:\n%s\n", messageLine(message), command)
}

func messageLine(text string) string {
	text = redactArgs(text, os.Args[1:])
	return commandName + ": " + printable(oneLine(text))
}

// ownName returns the word with which the user's shell finds this program.
func ownName() string {
	if _, err := exec.LookPath("locker"); err == nil {
		return "locker"
	}
	return shellword.Quote(os.Args[0])
}

// oneLine joins the lines of an error. pgx puts each attempt to connect on an indented line, and makes
// the same attempt with and without TLS.
func oneLine(text string) string {
	lines := slices.Compact(strings.Split(strings.ReplaceAll(text, "\n\t", "\n"), "\n"))
	return strings.ReplaceAll(strings.Join(lines, "; "), ":; ", ": ")
}

// warned holds the warnings printed so far, because opening a backend repeats those about its URL.
// withheld holds the advice that was not printed.
var warned, withheld sync.Map

func warn(format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	if _, repeated := warned.LoadOrStore(text, nil); !repeated {
		printMessage("warning: %s", text)
	}
}

// showAdvice reports whether advice is printed. It is set before a command starts.
var showAdvice bool

// advise warns about something that may be intended. Advice is off in scripts, because cron mails
// whatever a job prints.
func advise(format string, args ...any) {
	if showAdvice {
		warn(format, args...)
	} else {
		withheld.Store(fmt.Sprintf(format, args...), nil)
	}
}

// printWithheld prints the advice so far, for when part of it turns out to describe a real risk.
func printWithheld() {
	for text := range withheld.Range {
		warn("%s", text)
	}
}

// noteKey prepares for messages about a key that the user has named.
func noteKey(key string) {
	noteName(key)
	if strings.HasSuffix(key, "\r") {
		warn("the key %q ends in a carriage return, so it names another lock than the key without it; "+
			"check the script's line endings", key)
	}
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
func display(text string) string { return printable(maskURLs(text)) }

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

// afterLongWait calls explain after longWait, if advice is printed.
func afterLongWait(explain func(context.Context)) (stop func()) {
	return background(func(ctx context.Context) {
		if showAdvice && pace.Sleep(ctx, longWait) {
			explain(ctx)
		}
	})
}

func isTerminal(f *os.File) bool { return term.IsTerminal(int(f.Fd())) }

// terminalWidth returns the number of columns, or 0 if f is not a terminal or does not know.
func terminalWidth(f *os.File) int {
	width, _, err := term.GetSize(int(f.Fd()))
	if err != nil {
		return 0
	}
	return width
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
