// Package shellword prepares text for a command line that a person copies into a shell.
package shellword

import (
	"fmt"
	"regexp"
	"strings"
	"unicode"
)

var plain = regexp.MustCompile(`^[\w+:,./@-]+$`)

// Quote returns text as one word of a POSIX shell. For valid UTF-8, the word has only printable
// characters, so it stays on one line and survives a terminal.
func Quote(text string) string {
	switch {
	case plain.MatchString(text):
		return text
	case strings.HasSuffix(text, "\n"): // a command substitution would drop it
		return Quote(strings.TrimSuffix(text, "\n")) + `$'\n'`
	case strings.ContainsFunc(text, func(r rune) bool { return !unicode.IsPrint(r) }):
		return `"$(printf '` + printfFormat(text) + `')"` // dash has no $'...'
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}

// printfFormat returns a format for which printf(1) prints text.
func printfFormat(text string) string {
	var format strings.Builder
	for _, b := range []byte(text) {
		switch {
		case b == '%':
			format.WriteString("%%")
		case b != '-' && plain.Match([]byte{b}): // a dash could begin an option
			format.WriteByte(b)
		default:
			fmt.Fprintf(&format, `\%03o`, b)
		}
	}
	return format.String()
}
