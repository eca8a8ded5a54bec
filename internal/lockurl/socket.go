package lockurl

import (
	"cmp"
	"net/url"
	"regexp"
	"slices"
	"strings"
)

var (
	// aroundHosts splits the text after a scheme into its start, its hosts and the rest.
	aroundHosts = regexp.MustCompile(`(?s)^(//(?:[^/?#]*@)?)([^/?#]*)(.*)$`)
	// socketHost captures a percent-encoded directory and its port.
	socketHost = regexp.MustCompile(`^(%2[Ff][^:\s"'$]*)(?::(\d*))?$`)
)

// parsePostgres is parseSyntax for a URL whose hosts may include a socket's directory, as in libpq's
// postgres://%2Frun%2Fpostgresql/db. A [url.URL] cannot have such a host, so the hosts then become the
// parameters host and port.
func parsePostgres(scheme, rest string) (*url.URL, error) {
	m := aroundHosts.FindStringSubmatch(rest)
	if m == nil {
		return parseSyntax(scheme, rest)
	}
	start, addrs, tail := m[1], strings.Split(m[2], ","), m[3]
	if !slices.ContainsFunc(addrs, socketHost.MatchString) {
		return parseSyntax(scheme, rest)
	}
	u, err := parseSyntax(scheme, start+tail)
	if err != nil {
		return nil, err
	}
	hosts, ports := make([]string, len(addrs)), make([]string, len(addrs))
	for i, addr := range addrs {
		if hosts[i], ports[i], err = splitPostgresHost(addr); err != nil {
			return nil, err
		}
	}
	query := u.Query() // as in libpq, it overrides the hosts
	if query.Get("host") == "" {
		query.Set("host", strings.Join(hosts, ","))
	}
	if list := strings.Join(ports, ","); query.Get("port") == "" && list != "" {
		query.Set("port", list)
	}
	u.RawQuery = query.Encode()
	u.Path = cmp.Or(u.Path, "/") // so that String keeps the "//"
	return u, nil
}

// splitPostgresHost returns a name or a directory, and a port that may be empty.
func splitPostgresHost(addr string) (host, port string, err error) {
	if m := socketHost.FindStringSubmatch(addr); m != nil {
		directory, err := url.PathUnescape(m[1])
		if err != nil {
			return "", "", errEscape
		}
		return directory, m[2], nil
	}
	u, err := parseHost(addr)
	if err != nil {
		return "", "", err
	}
	return u.Hostname(), u.Port(), nil
}
