package lockurl

import (
	"errors"
	"net/url"
	"regexp"
	"strings"
)

var (
	// dsnPair captures a keyword, the space after its "=", and a quoted or a bare value.
	dsnPair = regexp.MustCompile(`(?s)^([\w.]+)\s*=(\s*)` +
		`(?:'((?:\\.|[^\\'])*)'|((?:\\.|[^\\\s'])(?:\\.|[^\\\s])*)|$)(?:\s+|$)`)
	dsnEscape = regexp.MustCompile(`(?s)\\(.)`)

	errDSN = errors.New("invalid keyword DSN: separate name=value pairs with spaces, " +
		"and put single quotes around a value that is empty or contains a space or =")
)

// dsnToURL converts libpq's "host=h dbname=app" form. As in libpq, a keyword's last value wins.
func dsnToURL(dsn string) (string, error) {
	u := url.URL{Scheme: "postgres", Path: "/"}
	params := url.Values{}
	for dsn != "" && (dsn[0] != '#' || strings.Contains(dsn, "\n")) {
		m := dsnPair.FindStringSubmatch(dsn)
		if m == nil {
			return "", errDSN
		}
		dsn = dsn[len(m[0]):]
		name, space, inQuotes, bare := m[1], m[2], m[3], m[4]
		// In "user= password=x" and "host=h;password=x", a value has swallowed the next pair.
		freeForm := name == "options" || strings.HasSuffix(name, "password")
		if strings.Contains(bare, "=") && (space != "" || !freeForm) {
			return "", errDSN
		}
		if !freeForm && strings.Contains(inQuotes+bare, "://") {
			return "", errors.New("a value of the keyword DSN is a URL: use that URL by itself")
		}
		if value := dsnEscape.ReplaceAllString(inQuotes+bare, "$1"); name == "password" {
			u.User = url.UserPassword("", value)
		} else {
			params.Set(name, value)
		}
	}
	u.RawQuery = params.Encode()
	return u.String(), nil
}
