// Package urlparam reads the hosts and query parameters of a backend's URL.
// Its errors name a parameter but never quote its value, which may be a secret.
package urlparam

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// A Parser stores one parameter's value. Its error completes the sentence "URL parameter x ...".
type Parser func(value string) error

// Set maps the names of the supported parameters to their parsers.
type Set map[string]Parser

// Parse reads all of query, and refuses parameters that are repeated or not in s.
func (s Set) Parse(query url.Values) error {
	rest, err := s.Take(query)
	if err != nil || len(rest) == 0 {
		return err
	}
	return fmt.Errorf("unsupported URL parameter %s (supported: %s)",
		Quote(query, slices.Sorted(maps.Keys(rest))[0]),
		cmp.Or(strings.Join(slices.Sorted(maps.Keys(s)), ", "), "none"))
}

// Take reads the parameters that are in s and returns the others, for a client library to parse.
func (s Set) Take(query url.Values) (rest url.Values, err error) {
	rest = url.Values{}
	for _, name := range slices.Sorted(maps.Keys(query)) {
		values := query[name]
		parse, ok := s[name]
		if !ok {
			rest[name] = values
			continue
		}
		if len(values) != 1 {
			return nil, fmt.Errorf("URL parameter %s is given %d times", name, len(values))
		}
		if err := parse(values[0]); err != nil {
			return nil, fmt.Errorf("URL parameter %s %w", name, err)
		}
	}
	return rest, nil
}

var plainName = regexp.MustCompile(`^[A-Za-z][A-Za-z0-9_.-]{0,63}$`)

// Quote formats the name of an unknown parameter for an error message. It hides the name if query
// carries a password, because an unescaped "&" turns the password's tail into a parameter name.
func Quote(query url.Values, name string) string {
	hide := !plainName.MatchString(name)
	for other := range query {
		hide = hide || other != name && strings.Contains(strings.ToLower(other), "password")
	}
	if hide {
		return "[hidden: it may be part of a password; write & as %26]"
	}
	return strconv.Quote(name)
}

// String accepts any value.
func String(to *string) Parser {
	return func(value string) error {
		*to = value
		return nil
	}
}

// Bool accepts the spellings of [strconv.ParseBool].
func Bool(to *bool) Parser {
	return func(value string) (err error) {
		if *to, err = strconv.ParseBool(value); err != nil {
			return errors.New("must be true or false")
		}
		return nil
	}
}

// Int accepts an integer of at least minimum.
func Int(to *int, minimum int) Parser {
	return func(value string) (err error) {
		if *to, err = strconv.Atoi(value); err != nil || *to < minimum {
			return fmt.Errorf("must be an integer of at least %d", minimum)
		}
		return nil
	}
}

// Duration accepts a positive duration. A number without a unit is in seconds.
func Duration(to *time.Duration) Parser {
	return func(value string) (err error) {
		if strings.Trim(value, "0123456789.") == "" {
			value += "s"
		}
		if *to, err = time.ParseDuration(value); err != nil || *to <= 0 {
			return errors.New("must be a positive duration such as 3s or 500ms")
		}
		return nil
	}
}

// Addrs returns the URL's comma-separated hosts as host:port. An empty host is localhost.
func Addrs(u *url.URL, defaultPort string) []string {
	addrs := strings.Split(u.Host, ",")
	for i, host := range addrs {
		one := url.URL{Host: host}
		addrs[i] = net.JoinHostPort(cmp.Or(one.Hostname(), "localhost"), cmp.Or(one.Port(), defaultPort))
	}
	return addrs
}
