// Package mysql registers the URL schemes mysql and mariadb, which open [sqlbackend] with
// github.com/go-sql-driver/mysql:
//
//	mysql://user:password@host:3306/database?tls=true
//
// The [manual] lists the parameters.
//
// [manual]: https://github.com/locker/locker/blob/main/docs/sql.md#url-parameters
package mysql

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"

	driver "github.com/go-sql-driver/mysql"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend/urlparam"
	"github.com/locker/locker/sqlbackend"
	"github.com/locker/locker/sqlbackend/internal/opener"
)

func init() {
	locker.Register("mysql", open)
	locker.Register("mariadb", open)
}

// ignored lists parameters of applications' URLs that do not affect locks.
var ignored = []string{
	"charset", "collation", "encoding", "loc", "time_zone", "serverTimezone", "serverVersion",
	"sql_mode", "autocommit", "transaction_isolation", "tx_isolation",
	"pool", "reconnect", "connection_limit", "pool_timeout",
}

func open(ctx context.Context, cfg locker.Config) (locker.Locker, error) {
	settings, params := opener.New(cfg.Logger)
	config, err := parseURL(cfg.URL, params)
	if err != nil {
		return nil, err
	}
	config.DialFunc = cfg.Dial
	config.Logger = &driver.NopLogger{}
	config.InterpolateParams = true // one round trip per statement
	config.Params = map[string]string{"autocommit": "1"}
	connector, err := driver.NewConnector(config)
	if err != nil {
		return nil, err
	}
	return settings.Open(ctx, connector, sqlbackend.MySQL)
}

func parseURL(u *url.URL, params urlparam.Set) (*driver.Config, error) {
	var socket string
	var security tlsParams
	params["socket"] = urlparam.String(&socket)
	security.addTo(params)
	config, err := parseQuery(u.Query(), params)
	if err != nil {
		return nil, err
	}
	addrs := urlparam.Addrs(u, "3306")
	config.Net, config.Addr = "tcp", addrs[0]
	config.User, config.DBName = u.User.Username(), strings.Trim(u.Path, "/")
	config.Passwd, _ = u.User.Password()
	switch {
	case len(addrs) > 1:
		return nil, errors.New("the URL has several hosts: name only the primary")
	case config.DBName == "":
		return nil, errors.New("the URL has no database: write mysql://user:password@host/database")
	case strings.Contains(config.DBName, "="):
		return nil, errors.New("the database name contains a parameter: start the parameters with ?")
	case socket != "":
		config.Net, config.Addr = "unix", socket
	case u.Host == "":
		return nil, errors.New("the URL has no host and no socket parameter")
	}
	return config, security.apply(config)
}

// parseQuery takes this package's parameters and leaves the rest to the driver.
func parseQuery(query url.Values, params urlparam.Set) (*driver.Config, error) {
	rest, err := params.Take(query)
	if err != nil {
		return nil, err
	}
	for _, name := range ignored {
		rest.Del(name)
	}
	// The driver's errors quote a value but not its name, and it sends unknown parameters as SQL.
	for _, name := range slices.Sorted(maps.Keys(rest)) {
		if name != "strict" { // the driver panics on this one
			config, err := driver.ParseDSN("/?" + url.Values{name: rest[name]}.Encode())
			if err != nil {
				return nil, fmt.Errorf("URL parameter %s has an invalid value", urlparam.Quote(query, name))
			}
			if len(config.Params) == 0 {
				continue
			}
		}
		return nil, fmt.Errorf("unsupported URL parameter %s (supported: %s, and go-sql-driver/mysql's options)",
			urlparam.Quote(query, name), strings.Join(slices.Sorted(maps.Keys(params)), ", "))
	}
	return driver.ParseDSN("/?" + rest.Encode())
}
