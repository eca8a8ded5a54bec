package lockurl

import (
	"net/url"
	"regexp"
	"strings"
)

// straighten undoes what word processors and web pages make of quotes. Languages differ in which of
// these open and which close, so the checks do not tell those apart.
var straighten = strings.NewReplacer(
	"“", `"`, "”", `"`, "„", `"`, "«", `"`, "»", `"`,
	"‘", "'", "’", "'", "‚", "'", "‹", "'", "›", "'",
).Replace

var (
	// openingQuote does not match an apostrophe.
	openingQuote = regexp.MustCompile(`(?:^|[^\pL\pN])'`)
	whollyQuoted = regexp.MustCompile(`^(?:"[^"]*"|'.*')$`)
	// unescapedQuote matches one at the start of a value or a path.
	unescapedQuote = regexp.MustCompile(`[=/]["']`)
)

func endsInQuote(text string) bool {
	text = straighten(text)
	return strings.HasSuffix(text, `"`) || strings.HasSuffix(text, "'")
}

func hasUnpairedDoubleQuote(name string) bool { return strings.Count(straighten(name), `"`)%2 == 1 }

func endsInUnpairedQuote(name string) bool {
	if before, isSingle := strings.CutSuffix(straighten(name), "'"); isSingle {
		return !openingQuote.MatchString(before)
	}
	return endsInQuote(name) && hasUnpairedDoubleQuote(name)
}

// endsInStrayQuote reports whether text, which was parsed as u, ends in a quote that has no partner and
// becomes part of the prefix or directory.
func (b backend) endsInStrayQuote(text string, u *url.URL) bool {
	return endsInQuote(text) && endsInUnpairedQuote(b.namespace(u))
}

// hasQuotedName reports whether raw, which was parsed as u, has quotes around the name of its locks or
// its tokens. In other values they can be right, as in a password or time_zone='UTC'.
func (b backend) hasQuotedName(raw string, u *url.URL) bool {
	name := straighten(strings.Trim(b.namespace(u), "/"))
	sequence := straighten(u.Query().Get("sequence"))
	inQuotes := whollyQuoted.MatchString(name) || whollyQuoted.MatchString(sequence)
	return inQuotes && unescapedQuote.MatchString(straighten(raw))
}

// hasSuspectQuote accepts an apostrophe within a path, and typographic quotes in pairs.
func hasSuspectQuote(path string) bool {
	plain := strings.Contains(path, `"`) || strings.HasSuffix(path, "'")
	return plain || hasUnpairedDoubleQuote(path) || endsInUnpairedQuote(path)
}
