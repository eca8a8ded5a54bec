package job

import (
	"errors"
	"net/url"
	"regexp"
	"strconv"
	"strings"
)

// Anyone who can read the server can read a record, and it never expires. A secret can be in any part
// of a URL but its scheme and host, so a record keeps only those.

var (
	// urlInText matches a URL. One in quotes, as net/http writes it, can contain spaces.
	urlInText = regexp.MustCompile(`"[\w+.:-]+://(\\.|[^"\\])*|://\S*`)
	// hostList matches hosts with optional ports, separated by commas.
	hostList = regexp.MustCompile(`^(([\pL\d_.-]+|\[[\w:.%]+\])(:\d+)?(,|$))+$`)
	// invalidPort matches where package url quotes the start of a password that contains /, ? or #.
	invalidPort = regexp.MustCompile(`invalid port ".*" after host`)
	// openAuthority matches the end of a text that may have been cut off within a URL's credentials.
	openAuthority = regexp.MustCompile(`://[^/\s]*$`)
)

// errorText returns what a record keeps of err.
func errorText(err error) string {
	text := err.Error()
	if e, ok := errors.AsType[*url.Error](err); ok && !strings.Contains(e.URL, "://") {
		text = strings.ReplaceAll(text, strconv.Quote(e.URL), `""`)
	}
	return printable(redactURLs(text), maxErrorLength)
}

// redactStored redacts the error in a record, where an earlier release may have left whole URLs.
func redactStored(text string) string {
	if len(text) >= maxErrorLength {
		text = openAuthority.ReplaceAllString(text, "://")
	}
	return redactURLs(text)
}

// redactURLs reduces each URL in text to its scheme and host.
func redactURLs(text string) string {
	text = invalidPort.ReplaceAllString(text, "invalid port after host")
	return urlInText.ReplaceAllStringFunc(text, func(match string) string {
		scheme, rest, _ := strings.Cut(match, "://")
		address := strings.TrimRight(rest, `.,:;)'">`)
		punctuation := rest[len(address):]
		if isQuoted := strings.HasPrefix(scheme, `"`); isQuoted {
			punctuation = ""
		}
		return scheme + "://" + hostOf(address) + punctuation
	})
}

// hostOf returns the host in what follows a URL's "://", or "" if it could be part of the credentials.
func hostOf(address string) string {
	authority := address
	if end := strings.IndexAny(address, "/?# "); end >= 0 {
		if strings.Contains(address[end:], "@") { // a password may contain that character
			return ""
		}
		authority = address[:end]
	}
	host := authority[strings.LastIndex(authority, "@")+1:]
	if !hostList.MatchString(host) {
		return ""
	}
	return host
}
