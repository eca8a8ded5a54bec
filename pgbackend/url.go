package pgbackend

import (
	"context"
	"errors"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/pgurl"
	"github.com/locker/locker/internal/backend/urlparam"
)

func init() {
	backend.Register("postgres", open)
	backend.Register("postgresql", open)
}

func open(ctx context.Context, cfg locker.Config) (locker.Locker, error) {
	opts := Options{Logger: cfg.Logger}
	ddl := true
	params := urlparam.Set{
		"prefix":    urlparam.String(&opts.Prefix),
		"sequence":  urlparam.String(&opts.Sequence),
		"ddl":       urlparam.Bool(&ddl),
		"waiters":   urlparam.Int(&opts.Waiters, 1),
		"max_conns": urlparam.Int(&opts.MaxConns, 3),
		"max_locks": urlparam.Int(&opts.MaxLocks, 1),
		"listen":    opts.Listen.parse,
	}
	config, err := pgurl.Config(cfg, params, pgurl.Namespace{Param: "prefix", Default: DefaultPrefix, Suffix: ":"})
	if err != nil {
		return nil, wrap("open", "", err)
	}
	opts.WithoutDDL = !ddl
	opts.BeforeConnect = ConnectHookFunc(pgurl.ReloadTLS(config))
	b, err := New(ctx, config, opts)
	if err == nil {
		return b, nil
	}
	if explained := pgurl.Explain(err, cfg.URL, params); !errors.Is(explained, err) {
		return nil, wrap("open", "", explained)
	}
	return nil, err
}

func (l *Listen) parse(text string) error {
	value, ok := map[string]Listen{"auto": ListenAuto, "always": ListenAlways, "never": ListenNever}[text]
	if !ok {
		return errors.New("must be auto, always or never")
	}
	*l = value
	return nil
}
