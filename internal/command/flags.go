package command

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v3"
)

// groupedHelp is a help template that lists flags in the order of their definition, with a heading
// wherever the category changes. The cli package's own template sorts categories and flags by name.
const groupedHelp = `NAME:
   {{.FullName}} - {{.Usage}}

USAGE:
   {{wrap .UsageText 3}}

DESCRIPTION:
   {{wrap .Description 3}}
{{- $category := ""}}
{{- range .VisibleFlags}}
{{- if ne .Category $category}}{{$category = .Category}}

{{or .Category "OTHER OPTIONS"}}:
{{- end}}
   {{wrap .String 6}}
{{- end}}

GLOBAL OPTIONS:
{{- range .VisiblePersistentFlags}}
   {{wrap .String 6}}
{{- end}}
`

// flagError makes a parser's error a usageError, and spells long flags with two dashes.
func flagError(_ context.Context, cmd *cli.Command, err error, _ bool) error {
	commandName = cmd.FullName()
	text := strings.Replace(err.Error(), "flag provided but not defined:", "unknown flag", 1)
	return usagef("%s", regexp.MustCompile(`flag -(\w[\w-])`).ReplaceAllString(text, "flag --$1"))
}

// flagName returns the name in a word such as "--key=value", or "" if it starts with no dash.
// Like the parser, it ignores white space around the word.
func flagName(word string) string {
	word, ok := strings.CutPrefix(strings.TrimSpace(word), "-")
	if !ok {
		return ""
	}
	name, _, _ := strings.Cut(strings.TrimPrefix(word, "-"), "=")
	return name
}

// findFlag returns the flag of cmd or the global flag that has the given name, or nil.
func findFlag(cmd *cli.Command, name string) cli.Flag {
	for _, f := range slices.Concat(cmd.Flags, cmd.Root().Flags, []cli.Flag{cli.HelpFlag}) {
		if slices.Contains(f.Names(), name) {
			return f
		}
	}
	return nil
}

// durationFlag is a flag whose value is parsed by parseDuration.
type durationFlag = cli.FlagBase[time.Duration, cli.NoConfig, durationValue]

// durationValue implements [cli.Value] and [cli.ValueCreator].
type durationValue struct{ d *time.Duration }

func (durationValue) Create(initial time.Duration, d *time.Duration, _ cli.NoConfig) cli.Value {
	*d = initial
	return durationValue{d}
}

func (durationValue) ToString(d time.Duration) string {
	if d == 0 {
		return "" // help shows no default
	}
	return d.String()
}

func (v durationValue) Get() any       { return *v.d }
func (v durationValue) String() string { return v.d.String() }

func (v durationValue) Set(text string) (err error) {
	*v.d, err = parseDuration(text)
	return err
}

const day = 24 * time.Hour

// parseDuration extends [time.ParseDuration] with bare seconds and a leading number of days.
func parseDuration(text string) (time.Duration, error) {
	isNumber := func(s string) bool { return s != "" && strings.Trim(s, "0123456789.") == "" }
	text = strings.TrimSpace(text)
	if rest, negative := strings.CutPrefix(text, "-"); negative && strings.Contains(rest, "d") && !strings.HasPrefix(rest, "-") {
		d, err := parseDuration(rest)
		return -d, err
	}
	if isNumber(text) {
		text += "s"
	} else if days, rest, ok := strings.Cut(text, "d"); ok && isNumber(days) {
		text = strings.Repeat(days+"h", 24) + rest // ParseDuration adds them up and detects overflow
	}
	d, err := time.ParseDuration(text)
	if err != nil {
		return 0, errors.New("write a duration such as 30s, 5m, 24h or 2d")
	}
	return d, nil
}
