package lockurl

import (
	"errors"
	"net/url"
	"regexp"
	"strings"
	"unicode"
)

const escapeHint = "write / as %2F, ? as %3F, # as %23, @ as %40, % as %25 and a space as %20"

var errEscape = errors.New("the URL has an invalid escape: write % as %25")

// localPath matches the three forms of a file URL's path, unless it could contain user:password@.
var localPath = regexp.MustCompile(`^(?://localhost|//)?/[^/:][^:]*$`)

// variableInUser matches ${NAME} or {{ name }} before the host. A brace is never valid there.
var variableInUser = regexp.MustCompile(`^[^/?#]*(?:\$\{\w[^}]*\}|\{\{[^}]+\}\})[^?]*@`)

// parseSyntax is [url.Parse] with host lists, and with errors that do not quote the URL.
func parseSyntax(scheme, rest string) (*url.URL, error) {
	if scheme == "file" && localPath.MatchString(rest) {
		rest = strings.ReplaceAll(rest, "@", "%40") // there is no password, as in /home/user@domain
	}
	authority, hasAuthority := strings.CutPrefix(rest, "//")
	if !hasAuthority {
		if strings.Contains(rest, "@") {
			return nil, missingSlashes(scheme)
		}
		return parseStandard(scheme + ":" + rest)
	}
	if variableInUser.MatchString(authority) {
		return nil, errors.New("the URL's user or password contains an unexpanded variable")
	}
	var tail string
	if end := strings.IndexAny(authority, "/?#"); end >= 0 {
		authority, tail = authority[:end], authority[end:]
	}
	if strings.Contains(tail, "@") {
		// This is how a password with a "/" looks. Its first half would be dialed and printed.
		return nil, errors.New("the URL has an @ after the host: in passwords and other values, " + escapeHint)
	}
	hostStart := strings.LastIndex(authority, "@") + 1
	u, err := parseStandard(scheme + "://" + authority[:hostStart] + "host" + tail)
	if err != nil {
		return nil, err
	}
	if u.Host, err = parseHosts(authority[hostStart:]); err != nil {
		return nil, err
	}
	return u, checkQuery(u.RawQuery)
}

func parseStandard(text string) (*url.URL, error) {
	u, err := url.Parse(text)
	switch _, badEscape := errors.AsType[url.EscapeError](err); {
	case err == nil:
		return u, nil
	case badEscape:
		return nil, errEscape
	case strings.ContainsFunc(text, unicode.IsControl):
		return nil, errors.New("the URL contains a line break or another control character")
	}
	return nil, errors.New("the URL's user or password has a special character: " +
		"percent-encode it, for example ^ as %5E and a space as %20")
}

func parseHosts(list string) (string, error) {
	if list == "" {
		return "", nil
	}
	hosts := strings.Split(list, ",")
	for i, host := range hosts {
		u, err := parseHost(host)
		if err != nil {
			return "", err
		}
		hosts[i] = u.Host
	}
	return strings.Join(hosts, ","), nil
}

// parseHost returns a URL with one host, which may have a port.
func parseHost(host string) (*url.URL, error) {
	u, err := url.Parse("x://" + host)
	bareIPv6 := strings.Count(host, ":") > 1 && host[0] != '['
	if err != nil || bareIPv6 || host == "" {
		return nil, explainHost(host)
	}
	return u, nil
}

func explainHost(host string) error {
	switch {
	case host == "":
		return errors.New("the URL has an empty host name: remove the extra comma")
	case strings.ContainsFunc(host, unicode.IsSpace):
		return errors.New("the URL's host contains a space or a line break")
	case strings.ContainsAny(host, "${"):
		return errors.New("the URL's host contains an unexpanded variable")
	case strings.HasPrefix(strings.ToUpper(host), "%2F"):
		return errors.New("the URL's host is a path: for a socket, write " +
			"postgres:///db?host=/directory, mysql:///db?socket=/path or redis+unix:///path")
	}
	return errors.New("the URL has an invalid host or port: write host:1234, [::1]:1234 or h1:1234,h2:1234")
}

func checkQuery(query string) error {
	if _, err := url.ParseQuery(query); err != nil {
		return errors.New("the URL has invalid parameters: separate them with &, and write ; as %3B and % as %25")
	}
	for param := range strings.SplitSeq(query, "&") {
		if param != "" && !strings.Contains(param, "=") {
			return errors.New("the URL has a parameter without a value: write name=value, and & in a value as %26")
		}
	}
	return nil
}
