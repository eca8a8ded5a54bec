package pgbackend

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend/urlparam"
	"github.com/locker/locker/pgbackend/internal/wire"
)

func init() {
	locker.Register("postgres", open)
	locker.Register("postgresql", open)
}

// ignored lists parameters of libpq and Prisma that pgx would send to the server as settings.
// None of them affects locks.
var ignored = []string{
	"keepalives", "keepalives_idle", "keepalives_interval", "keepalives_count",
	"fallback_application_name", "sslcompression",
	"schema", "pgbouncer", "connection_limit", "pool_timeout",
}

func open(ctx context.Context, cfg locker.Config) (locker.Locker, error) {
	config, opts, err := parseURL(cfg.URL)
	if err != nil {
		return nil, wrap("open", "", err)
	}
	opts.Logger = cfg.Logger
	if cfg.Dial != nil {
		config.DialFunc = cfg.Dial
		config.LookupFunc = func(_ context.Context, host string) ([]string, error) {
			return []string{host}, nil // the dialer resolves names
		}
	}
	b, err := New(ctx, config, opts)
	if err != nil {
		return nil, explainParameter(err, cfg.URL.Query())
	}
	return b, nil
}

// parseURL takes this package's parameters and leaves the rest to pgx.
func parseURL(u *url.URL) (*pgx.ConnConfig, Options, error) {
	var opts Options
	ddl := true
	rest, err := urlparam.Set{
		"prefix":     urlparam.String(&opts.Prefix),
		"sequence":   urlparam.String(&opts.Sequence),
		"ddl":        urlparam.Bool(&ddl),
		"waiters":    urlparam.Int(&opts.Waiters, 1),
		"max_conns":  urlparam.Int(&opts.MaxConns, 3),
		"max_locks":  urlparam.Int(&opts.MaxLocks, 1),
		"gssencmode": checkGSSEncMode,
	}.Take(u.Query())
	if err != nil {
		return nil, opts, err
	}
	opts.WithoutDDL = !ddl
	connString, err := connString(u, rest)
	if err != nil {
		return nil, opts, err
	}
	config, err := pgxpool.ParseConfig(connString)
	if parseErr, ok := errors.AsType[*pgconn.ParseConfigError](err); ok {
		parseErr.ConnString = "" // pgx redacts passwords only on a best-effort basis
		err = errors.New(strings.TrimPrefix(parseErr.Error(), "cannot parse ``: "))
	}
	if err != nil {
		return nil, opts, fmt.Errorf("invalid connection settings: %w", err)
	}
	for _, param := range ignored {
		delete(config.ConnConfig.RuntimeParams, param)
	}
	return config.ConnConfig, opts, nil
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
	if _, tail, _ := strings.Cut(database, "&"); strings.Contains(tail, "=") {
		return "", errors.New("the database name contains a parameter: start the parameters with ?")
	}
	if _, err := strconv.Atoi(params.Get("connect_timeout")); err != nil && params.Has("connect_timeout") {
		return "", errors.New("URL parameter connect_timeout must be a whole number of seconds, such as 5")
	}
	if strings.Contains(u.Host+params.Get("host"), ",") && params.Get("target_session_attrs") == "" {
		params.Set("target_session_attrs", "read-write")
	}
	host := u.Host
	if strings.HasPrefix(host, ":") {
		host = "localhost" + host
	}
	rebuilt := url.URL{
		Scheme: "postgres", User: u.User, Host: host, Path: "/" + database,
		RawQuery: strings.ReplaceAll(params.Encode(), "+", "%20"), // pgx takes "+" literally
	}
	return rebuilt.String(), nil
}

// rejectedName finds the parameter in an error of PostgreSQL or PgBouncer.
var rejectedName = regexp.MustCompile(`"(.+)"|startup parameter: (.+)`)

// explainParameter replaces the error for a URL parameter that the server does not know either.
func explainParameter(err error, params url.Values) error {
	pgErr, ok := errors.AsType[*pgconn.PgError](err)
	if !ok || pgErr.Code != wire.UndefinedObject && pgErr.Code != wire.ProtocolViolation {
		return err
	}
	m := rejectedName.FindStringSubmatch(pgErr.Message)
	if m == nil || !params.Has(m[1]+m[2]) {
		return err
	}
	return wrap("open", "", fmt.Errorf("unsupported URL parameter %s (supported: ddl, max_conns, max_locks, "+
		"prefix, sequence, waiters, pgx's parameters, and settings that the server or pooler accepts)",
		urlparam.Quote(params, m[1]+m[2])))
}
