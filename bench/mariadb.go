package main

import (
	"context"
	"database/sql"
	"net/url"
	"strings"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/locker/locker/internal/test/servertest"
	_ "github.com/locker/locker/sqlbackend/mysql"
)

var mariaDBSystem = system{
	name: "mariadb",
	start: func(ctx context.Context) (string, func() error, error) {
		s, err := servertest.StartMariaDB(ctx, servertest.MariaDBOptions{})
		if err != nil {
			return "", nil, err
		}
		return s.URL, s.Stop, nil
	},
	watch:     newMariaDBMonitor,
	reference: "upsert",
	targets:   mariaDBBudget,
	reports:   []string{recurringKeys.name},
	peers:     mysqlPeers,
}

var mysqlSystem = system{
	name: "mysql",
	start: func(ctx context.Context) (string, func() error, error) {
		s, err := servertest.StartMySQL(ctx)
		if err != nil {
			return "", nil, err
		}
		return s.URL, s.Stop, nil
	},
	optional:  true,
	watch:     newMariaDBMonitor,
	reference: "upsert",
	targets:   mysqlBudget,
	reports:   []string{uncontended.name, recurringKeys.name},
	peers:     mysqlPeers,
}

var mysqlPeers = []peer{
	{name: ours, open: openLocker},
	{name: "upsert", open: openMariaDBUpsert, mute: true},
	{name: tickerName, open: openTableTicker},
}

// openMariaDB returns a pool that sends a statement in one round trip, as the backend's does.
func openMariaDB(rawURL string) (*sql.DB, error) {
	u, err := url.Parse(rawURL)
	if err != nil {
		return nil, err
	}
	config := mysql.NewConfig()
	config.User = u.User.Username()
	config.Passwd, _ = u.User.Password()
	config.Net = "tcp"
	config.Addr = u.Host
	config.DBName = strings.TrimPrefix(u.Path, "/")
	config.TLSConfig = u.Query().Get("tls")
	config.InterpolateParams = true
	connector, err := mysql.NewConnector(config)
	if err != nil {
		return nil, err
	}
	return sql.OpenDB(connector), nil
}

func openMariaDBUpsert(ctx context.Context, rawURL string, ttl time.Duration) (client, error) {
	db, err := openMariaDB(rawURL)
	if err != nil {
		return nil, err
	}
	return upsert{
		db: db, ttl: ttl,
		// It changes no row if the lock is held. The last assignment is the one that the conditions read.
		take: `INSERT INTO bench_locks VALUES (?, ?, NOW(6) + INTERVAL ? SECOND) ON DUPLICATE KEY UPDATE
			owner = IF(expires < NOW(6), VALUES(owner), owner), expires = IF(expires < NOW(6), VALUES(expires), expires)`,
		free: `DELETE FROM bench_locks WHERE name = ? AND owner = ?`,
	}.setUp(ctx, `CREATE TABLE IF NOT EXISTS bench_locks (name VARBINARY(512) PRIMARY KEY, owner VARBINARY(64), expires DATETIME(6))`)
}

type mariaDBMonitor struct{ db *sql.DB }

func newMariaDBMonitor(_ context.Context, rawURL string) (monitor, error) {
	db, err := openMariaDB(rawURL)
	return mariaDBMonitor{db}, err
}

func (m mariaDBMonitor) close() error { return m.db.Close() }

func (m mariaDBMonitor) version(ctx context.Context) (version string, err error) {
	err = m.db.QueryRowContext(ctx, "SELECT SUBSTRING_INDEX(VERSION(), '-', 1)").Scan(&version)
	return version, err
}

func (m mariaDBMonitor) status(ctx context.Context, name string) (value int64, err error) {
	err = m.db.QueryRowContext(ctx, "SHOW GLOBAL STATUS WHERE Variable_name = ?", name).Scan(&name, &value)
	return value, err
}

func (m mariaDBMonitor) connections(ctx context.Context) (int, error) {
	n, err := m.status(ctx, "Threads_connected")
	return int(n), err
}

func (m mariaDBMonitor) commands(ctx context.Context, span time.Duration) (int64, error) {
	before, err := m.status(ctx, "Questions")
	if err != nil {
		return 0, err
	}
	settle(ctx, span)
	after, err := m.status(ctx, "Questions")
	return after - before - 1, err // less the monitor's own
}
