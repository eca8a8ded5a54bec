// Package pgurl reads a PostgreSQL URL, in the same way for advisory locks and table locks.
package pgurl

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend/urlparam"
)

// ignored lists parameters of other clients that pgx would send to the server as settings.
// None of them selects a server, a lock or a level of security.
var ignored = strings.Fields(`
	keepalives keepalives_idle keepalives_interval keepalives_count
	fallback_application_name sslcompression
	schema pgbouncer timeout schema_search_path min_messages currentSchema
	prepared_statement_cache_size prepare_threshold
	ApplicationName prepareThreshold reWriteBatchedInserts stringtype loginTimeout`)

// Config parses the backend's own parameters, leaves the rest of the URL to pgx, and applies cfg.Dial.
func Config(cfg locker.Config, own urlparam.Set, namespace Namespace) (*pgx.ConnConfig, error) {
	params := urlparam.Set{"gssencmode": checkGSSEncMode}
	maps.Copy(params, own)
	rest, err := params.Take(cfg.URL.Query())
	if err != nil {
		return nil, err
	}
	if err := namespace.check(cfg.URL.Query()); err != nil {
		return nil, err
	}
	connString, err := connString(cfg.URL, rest)
	if err != nil {
		return nil, err
	}
	config, err := pgxpool.ParseConfig(connString)
	if parseErr, ok := errors.AsType[*pgconn.ParseConfigError](err); ok {
		parseErr.ConnString = "" // pgx redacts passwords only on a best-effort basis
		err = errors.New(strings.TrimPrefix(parseErr.Error(), "cannot parse ``: "))
	}
	if err != nil {
		return nil, fmt.Errorf("invalid connection settings: %w", err)
	}
	maps.DeleteFunc(config.ConnConfig.RuntimeParams, func(name, _ string) bool {
		return slices.Contains(ignored, name) || urlparam.IsFramework(name)
	})
	if cfg.Dial != nil {
		config.ConnConfig.DialFunc = cfg.Dial
		config.ConnConfig.LookupFunc = func(_ context.Context, host string) ([]string, error) {
			return []string{host}, nil // the dialer resolves names
		}
	}
	return config.ConnConfig, nil
}

// checkGSSEncMode accepts the modes that allow a connection without GSSAPI encryption, which pgx lacks.
func checkGSSEncMode(mode string) error {
	if mode != "disable" && mode != "prefer" {
		return errors.New("must be disable or prefer")
	}
	return nil
}

// connString rebuilds the URL for pgx, with the given parameters.
func connString(u *url.URL, params url.Values) (string, error) {
	database := strings.Trim(u.Path, "/")
	if strings.Contains(database, "&ssl") { // the server would see the password without the TLS that was meant
		return "", errors.New("the database's name contains a TLS parameter: start the parameters with ?")
	}
	if _, err := strconv.Atoi(params.Get("connect_timeout")); err != nil && params.Has("connect_timeout") {
		return "", errors.New("URL parameter connect_timeout must be a whole number of seconds, such as 5")
	}
	if strings.Contains(u.Host+params.Get("host"), ",") && params.Get("target_session_attrs") == "" {
		params.Set("target_session_attrs", "read-write")
	}
	host := strings.ReplaceAll(","+u.Host, ",:", ",localhost:")[1:] // a port alone means localhost
	if host != "" && params.Get("host") == "" {
		params.Del("host") // pgx would use the local socket
	}
	if host != "" && params.Get("port") == "" {
		params.Del("port") // pgx would use the default port
	}
	rebuilt := url.URL{
		Scheme: "postgres", User: u.User, Host: host, Path: "/" + database,
		RawQuery: strings.ReplaceAll(params.Encode(), "+", "%20"), // pgx takes "+" literally
	}
	return rebuilt.String(), nil
}

// rejectedName finds the parameter in an error of PostgreSQL or PgBouncer.
var rejectedName = regexp.MustCompile(`"(.+)"|startup parameter: (.+)`)

// Explain replaces the error for a URL parameter that the server does not know either, or that it
// took for part of the database's name. It returns any other error unchanged.
func Explain(err error, u *url.URL, own urlparam.Set) error {
	const undefinedObject, protocolViolation, unknownDatabase = "42704", "08P01", "3D000"
	query := u.Query()
	pgErr, ok := errors.AsType[*pgconn.PgError](err)
	if ok && pgErr.Code == unknownDatabase && strings.Contains(u.Path, "=") {
		return errors.New("the database does not exist, and its name contains a parameter: start the parameters with ?")
	}
	if !ok || pgErr.Code != undefinedObject && pgErr.Code != protocolViolation {
		return err
	}
	m := rejectedName.FindStringSubmatch(pgErr.Message)
	if m == nil || !query.Has(m[1]+m[2]) {
		return err
	}
	return fmt.Errorf("unsupported URL parameter %s (supported: %s, pgx's parameters, "+
		"and settings that the server or pooler accepts)",
		urlparam.Quote(query, m[1]+m[2]), strings.Join(slices.Sorted(maps.Keys(own)), ", "))
}
