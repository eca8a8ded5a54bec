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

// TryFirst makes config try one of its hosts ahead of the others. That host also keeps its own
// position, because it may recover while the others are tried.
func TryFirst(config *pgconn.Config, host Host) {
	all := Attempts(config)
	ahead := slices.DeleteFunc(slices.Clone(all), func(f *pgconn.FallbackConfig) bool { return !host.is(f) })
	if len(ahead) == 0 || host.is(all[0]) {
		return
	}
	config.Host = ahead[0].Host
	config.Port = ahead[0].Port
	config.TLSConfig = ahead[0].TLSConfig
	config.Fallbacks = slices.Concat(ahead[1:], all)
}
