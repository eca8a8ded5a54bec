package pgurl

import (
	"slices"

	"github.com/jackc/pgx/v5/pgconn"
)

// A Host is one of the servers that a configuration lists.
type Host struct {
	Name string
	Port uint16
}

func (h Host) is(attempt *pgconn.FallbackConfig) bool {
	return attempt.Host == h.Name && attempt.Port == h.Port
}

// Attempts lists what pgx tries, in order. A host can appear twice, with and without TLS.
func Attempts(config *pgconn.Config) []*pgconn.FallbackConfig {
	first := []*pgconn.FallbackConfig{{Host: config.Host, Port: config.Port, TLSConfig: config.TLSConfig}}
	return append(first, config.Fallbacks...)
}

// HasSeveralHosts reports whether config lists more than one host.
func HasSeveralHosts(config *pgconn.Config) bool {
	first := Host{Name: config.Host, Port: config.Port}
	return slices.ContainsFunc(config.Fallbacks, func(f *pgconn.FallbackConfig) bool { return !first.is(f) })
}

// StartAt moves the hosts that precede first to the end of config's list.
func StartAt(config *pgconn.Config, first Host) {
	attempts := Attempts(config)
	i := slices.IndexFunc(attempts, first.is)
	if i <= 0 {
		return
	}
	config.Host = attempts[i].Host
	config.Port = attempts[i].Port
	config.TLSConfig = attempts[i].TLSConfig
	config.Fallbacks = slices.Concat(attempts[i+1:], attempts[:i])
}
