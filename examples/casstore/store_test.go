package casstore

import (
	"context"
	"database/sql"
	"errors"
	"testing"

	"github.com/go-sql-driver/mysql"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/conformance"
	"github.com/locker/locker/conformance/storetest"
	"github.com/locker/locker/internal/test/servertest"
)

func TestConformance(t *testing.T) {
	dsn := newDatabase(t) // such as "root@tcp(127.0.0.1:3306)/test", with Schema applied
	conformance.Run(t, conformance.Harness{
		AtOnce:        16,
		Records:       true,
		StrictRelease: true,
		Open: func(ctx context.Context, network *conformance.Network) (locker.Locker, error) {
			config, err := mysql.ParseDSN(dsn + "?interpolateParams=true")
			if err != nil {
				return nil, err
			}
			config.DialFunc = network.DialContext // the suite injects its faults here
			config.Logger = &mysql.NopLogger{}
			connector, err := mysql.NewConnector(config)
			if err != nil {
				return nil, err
			}
			db := sql.OpenDB(connector)
			db.SetMaxOpenConns(4)
			db.SetMaxIdleConns(4)
			if err := db.PingContext(ctx); err != nil {
				return nil, errors.Join(err, db.Close())
			}
			return casbackend.New(ctx, Store{db}, casbackend.Options{Name: "casstore"})
		},
	})
}

func TestStore(t *testing.T) {
	dsn := newDatabase(t)
	storetest.Run(t, storetest.Harness{
		Open: func(_ context.Context, network *conformance.Network) (casbackend.Store, error) {
			config, err := mysql.ParseDSN(dsn + "?interpolateParams=true")
			if err != nil {
				return nil, err
			}
			config.DialFunc = network.DialContext
			config.Logger = &mysql.NopLogger{}
			connector, err := mysql.NewConnector(config)
			if err != nil {
				return nil, err
			}
			return Store{sql.OpenDB(connector)}, nil
		},
	})
}

func newDatabase(t *testing.T) (dsn string) {
	t.Helper()
	servertest.Long(t)
	dsn = "root@tcp(" + servertest.MariaDB(t, servertest.MariaDBOptions{}).Addr + ")/test"
	db, err := sql.Open("mysql", dsn)
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	if _, err := db.ExecContext(t.Context(), Schema); err != nil {
		t.Fatal(err)
	}
	return dsn
}
