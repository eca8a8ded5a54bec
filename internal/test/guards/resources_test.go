//go:build linux || darwin

package guards

import (
	"context"
	"database/sql"
	"errors"
	"math"
	"os"
	"path"
	"path/filepath"
	"runtime"
	"sync"
	"testing"

	_ "github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/redis/go-redis/v9"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend"
	"github.com/locker/locker/filebackend"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/pgbackend"
	"github.com/locker/locker/redisbackend"
	"github.com/locker/locker/sqlbackend"
)

// resource is a set of values behind a guard. A key that was never written has an empty value.
type resource struct {
	read     func(key string, token uint64) (string, error)
	write    func(key string, token uint64, value string) error
	crash    func(key string) error // kills the server or, if there is none, a writer of key with token 2
	maxToken uint64
}

var guards = []struct {
	name  string
	open  func(*testing.T) resource
	quick bool // it starts no server
}{
	{name: "memory", open: inMemory, quick: true},
	{name: "files", open: inFiles, quick: true},
	{name: "redis", open: inRedis},
	{name: "etcd", open: inEtcd},
	{name: "pgx", open: withPgx},
	{name: "pgbackend-sql", open: func(t *testing.T) resource { return inPostgres(t, pgbackend.GuardTable, pgbackend.GuardSQL) }},
	{name: "sql-postgres", open: func(t *testing.T) resource {
		return inPostgres(t, sqlbackend.PostgresGuardTable, guardFor(sqlbackend.Postgres))
	}},
	{name: "sql-mysql", open: inMariaDB},
}

func crashOf(t *testing.T, server *servertest.Server) func(string) error {
	return func(string) error { return server.Crash(t.Context()) }
}

func inMemory(*testing.T) resource {
	var guard locker.Guard
	var values sync.Map
	return resource{
		read: func(key string, token uint64) (value string, err error) {
			err = guard.Do(key, token, func() error {
				stored, _ := values.Load(key)
				value, _ = stored.(string)
				return nil
			})
			return value, err
		},
		write: func(key string, token uint64, value string) error {
			return guard.Do(key, token, func() error {
				runtime.Gosched() // a rival must wait all the same
				values.Store(key, value)
				return nil
			})
		},
		crash: func(key string) error {
			defer func() { _ = recover() }()
			return guard.Do(key, 2, func() error { panic("crash") })
		},
		maxToken: math.MaxUint64,
	}
}

// inFiles makes a Guard for each call, as separate processes would.
func inFiles(t *testing.T) resource {
	dir := t.TempDir()
	return resource{
		read: func(key string, token uint64) (string, error) {
			value, err := filebackend.NewGuard(dir).Read(t.Context(), path.Base(key), token)
			return string(value), err
		},
		write: func(key string, token uint64, value string) error {
			return filebackend.NewGuard(dir).Set(t.Context(), path.Base(key), []byte(value), token)
		},
		crash: func(key string) error { // all that a killed writer leaves is its temporary file
			return os.WriteFile(filepath.Join(dir, "."+path.Base(key)+".token.tmp"), []byte("half"), 0o600)
		},
		maxToken: math.MaxUint64,
	}
}

func inRedis(t *testing.T) resource {
	server := servertest.Redis(t, servertest.RedisOptions{Private: true})
	client := redis.NewClient(&redis.Options{Addr: server.Addr, ReadTimeout: -1})
	t.Cleanup(func() { _ = client.Close() })
	guard := redisbackend.NewGuard(client)
	return resource{
		read: func(key string, token uint64) (string, error) {
			value, err := guard.Read(t.Context(), key, token)
			return string(value), err
		},
		write: func(key string, token uint64, value string) error {
			return guard.Set(t.Context(), key, []byte(value), token)
		},
		crash:    crashOf(t, server),
		maxToken: math.MaxUint64,
	}
}

func inEtcd(t *testing.T) resource {
	server := servertest.Etcd(t, servertest.EtcdOptions{Private: true})
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{server.Addr}, Logger: zap.NewNop()})
	servertest.Must(t, err)
	t.Cleanup(func() { _ = client.Close() })
	guard := etcdbackend.NewGuard(client)
	return resource{
		read: func(key string, token uint64) (string, error) {
			reply, err := guard.Write(t.Context(), key+"/fence", token, clientv3.OpGet(key))
			if err != nil {
				return "", err
			}
			if found := reply.Responses[1].GetResponseRange().GetKvs(); len(found) > 0 {
				return string(found[0].Value), nil
			}
			return "", nil
		},
		write: func(key string, token uint64, value string) error {
			_, err := guard.Write(t.Context(), key+"/fence", token, clientv3.OpPut(key, value))
			return err
		},
		crash:    crashOf(t, server),
		maxToken: math.MaxUint64,
	}
}

const dataTable = "CREATE TABLE data (name varchar(200) PRIMARY KEY, value text)"

// queries read and write dataTable. Each returns one value.
type queries struct{ read, write string }

var (
	postgresQueries = queries{
		read:  "SELECT COALESCE(MAX(value), '') FROM data WHERE name = $1",
		write: "INSERT INTO data VALUES ($1, $2) ON CONFLICT (name) DO UPDATE SET value = $2 RETURNING value",
	}
	mariaDBQueries = queries{
		read:  "SELECT COALESCE(MAX(value), '') FROM data WHERE name = ?",
		write: "REPLACE INTO data VALUES (?, ?) RETURNING value",
	}
)

// transact runs a query in a guarded transaction.
type transact func(key string, token uint64, query string, args ...any) (string, error)

func inTable(t *testing.T, server *servertest.Server, q queries, run transact) resource {
	return resource{
		read: func(key string, token uint64) (string, error) { return run(key, token, q.read, key) },
		write: func(key string, token uint64, value string) error {
			_, err := run(key, token, q.write, key, value)
			return err
		},
		crash:    crashOf(t, server),
		maxToken: 1 << 53,
	}
}

func startPostgres(t *testing.T) *servertest.Server {
	return servertest.Postgres(t, servertest.PostgresOptions{Private: true})
}

func withPgx(t *testing.T) resource {
	ctx, server := t.Context(), startPostgres(t)
	pool, err := pgxpool.New(ctx, server.URL)
	servertest.Must(t, err)
	t.Cleanup(pool.Close)
	_, err = pool.Exec(ctx, pgbackend.GuardTable+";"+dataTable)
	servertest.Must(t, err)
	return inTable(t, server, postgresQueries, func(key string, token uint64, query string, args ...any) (value string, err error) {
		err = pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
			if err := pgbackend.Guard(ctx, tx, key, token); err != nil {
				return err
			}
			return tx.QueryRow(ctx, query, args...).Scan(&value)
		})
		return value, err
	})
}

type sqlGuard func(ctx context.Context, tx *sql.Tx, key string, token uint64) error

func guardFor(dialect sqlbackend.Dialect) sqlGuard {
	return func(ctx context.Context, tx *sql.Tx, key string, token uint64) error {
		return sqlbackend.Guard(ctx, tx, dialect, key, token)
	}
}

func inPostgres(t *testing.T, guardTable string, guard sqlGuard) resource {
	server := startPostgres(t)
	return inTable(t, server, postgresQueries, openSQL(t, "pgx", server.URL, guardTable, guard))
}

func inMariaDB(t *testing.T) resource {
	server := servertest.MariaDB(t, servertest.MariaDBOptions{Args: []string{"--innodb-flush-log-at-trx-commit=1"}})
	source := "root@tcp(" + server.Addr + ")/test"
	return inTable(t, server, mariaDBQueries, openSQL(t, "mysql", source, sqlbackend.MySQLGuardTable, guardFor(sqlbackend.MySQL)))
}

func openSQL(t *testing.T, driver, source, guardTable string, guard sqlGuard) transact {
	ctx := t.Context()
	db, err := sql.Open(driver, source)
	servertest.Must(t, err)
	t.Cleanup(func() { _ = db.Close() })
	db.SetMaxIdleConns(4)
	for _, table := range []string{guardTable, dataTable} {
		_, err := db.ExecContext(ctx, table)
		servertest.Must(t, err)
	}
	return func(key string, token uint64, query string, args ...any) (value string, _ error) {
		tx, err := db.BeginTx(ctx, nil)
		if err != nil {
			return "", err
		}
		if err = guard(ctx, tx, key, token); err == nil {
			err = tx.QueryRowContext(ctx, query, args...).Scan(&value)
		}
		if err != nil {
			return "", errors.Join(err, tx.Rollback())
		}
		return value, tx.Commit()
	}
}
