package pgurl

import (
	"cmp"
	"context"
	"crypto/tls"
	"iter"
	"maps"
	"net/url"
	"os"
	"strings"
	"sync"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// ReloadTLS returns a hook that reads config's sslrootcert again before each connection. While that file
// is missing or unusable, the hook supplies what it last loaded. pgx itself reloads sslcert and sslkey.
func ReloadTLS(config *pgx.ConnConfig) func(context.Context, *pgx.ConnConfig) error {
	r := &reloader{connString: config.ConnString(), byHost: maps.Collect(withRoots(&config.Config))}
	if len(r.byHost) == 0 || namesPipe(r.connString) {
		return func(context.Context, *pgx.ConnConfig) error { return nil }
	}
	return r.beforeConnect
}

type reloader struct {
	connString string

	mu     sync.Mutex
	byHost map[string]*tls.Config // the last usable ones
}

func (r *reloader) beforeConnect(_ context.Context, config *pgx.ConnConfig) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.reload()
	*config = *config.Copy() // the TLS configurations may be shared
	// They are changed in place, because pgx finds the client certificate by their addresses.
	for host, c := range withRoots(&config.Config) {
		c.RootCAs = r.byHost[host].RootCAs
		c.VerifyPeerCertificate = r.byHost[host].VerifyPeerCertificate // it refers to the roots
	}
	return nil
}

// reload leaves the reading to pgx, which knows the default paths.
func (r *reloader) reload() {
	parsed, err := pgconn.ParseConfig(r.connString)
	if err != nil {
		return // if the old roots no longer work, the handshake reports that
	}
	for host, fresh := range withRoots(parsed) {
		old, known := r.byHost[host]
		sameMode := known && (old.VerifyPeerCertificate == nil) == (fresh.VerifyPeerCertificate == nil)
		if sameMode { // the environment may have changed
			r.byHost[host] = fresh
		}
	}
}

// withRoots yields each host whose TLS configuration has root certificates.
func withRoots(config *pgconn.Config) iter.Seq2[string, *tls.Config] {
	return func(yield func(string, *tls.Config) bool) {
		for _, f := range Attempts(config) {
			hasRoots := f.TLSConfig != nil && f.TLSConfig.RootCAs != nil
			if hasRoots && !yield(f.Host, f.TLSConfig) {
				return
			}
		}
	}
}

// namesPipe reports whether pgx would read a pipe, which could block the second time.
func namesPipe(connString string) bool {
	_, rawQuery, _ := strings.Cut(connString, "?")
	query, _ := url.ParseQuery(rawQuery) // Config has encoded it
	for _, name := range []string{"sslrootcert", "sslcert", "sslkey", "passfile", "servicefile"} {
		info, err := os.Stat(cmp.Or(query.Get(name), os.Getenv("PG"+strings.ToUpper(name))))
		if err == nil && info.Mode().Type() == os.ModeNamedPipe {
			return true
		}
	}
	return false
}
