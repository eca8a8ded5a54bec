package lockurl

import (
	"net/url"
	"strings"
)

// straighten undoes what word processors and web pages make of quotes. Languages differ in which of
// these open and which close, so the checks do not tell those apart.
var straighten = strings.NewReplacer(
	"“", `"`, "”", `"`, "„", `"`, "«", `"`, "»", `"`,
	"‘", "'", "’", "'", "‚", "'", "‹", "'", "›", "'",
).Replace

// hasStrayQuote reports whether the prefix or directory of u, which was parsed from raw, begins or ends
// with a quote that is not percent-encoded. In other values a quote can be right, as in time_zone='UTC'.
func (b backend) hasStrayQuote(raw string, u *url.URL) bool {
	name := straighten(strings.TrimRight(b.namespace(u), "/"))
	for _, quote := range []string{`"`, "'"} {
		if strings.HasPrefix(name, quote) || strings.HasSuffix(name, quote) {
			return strings.Contains(straighten(raw), quote)
		}
	}
	return false
}
