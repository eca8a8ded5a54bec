// Package postgres registers the URL schemes postgres+table and postgresql+table, which open
// [sqlbackend] with the pgx driver:
//
//	postgres+table://user:password@host:5432/database?sslmode=verify-full
//
// The parameters are table, ddl, poll, max_conns and those of pgx.
package postgres

import (
	"context"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/pgurl"
	"github.com/locker/locker/sqlbackend"
	"github.com/locker/locker/sqlbackend/internal/opener"
)

func init() {
	backend.Register("postgres+table", open)
	backend.Register("postgresql+table", open)
}

func open(ctx context.Context, cfg locker.Config) (locker.Locker, error) {
	settings, params := opener.New(cfg.Logger)
	config, err := pgurl.Config(cfg, params, pgurl.Namespace{Param: "table", Default: "locker_leases", Suffix: ".locker_leases"})
	if err != nil {
		return nil, err
	}
	settings.SeveralHosts = pgurl.HasSeveralHosts(&config.Config)
	l, err := settings.Open(ctx, newConnector(*config), sqlbackend.Postgres)
	return l, pgurl.Explain(err, cfg.URL, params)
}
