package sqlbackend_test

import (
	"strings"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/sqlbackend"
)

func TestTableWithoutItsKey(t *testing.T) {
	servertest.Long(t)
	each(t, allServers, func(t *testing.T, d database) {
		ctx := t.Context()
		b := open(t, d.url, locker.Config{})
		_, err := b.ClaimRecord(ctx, "k", 1)
		check(t, err)
		for _, table := range []string{"locker_leases", "locker_leases_records"} {
			d.exec(t, "CREATE TABLE copied AS SELECT * FROM "+table)
			d.exec(t, "DROP TABLE "+table)
			d.exec(t, "ALTER TABLE copied RENAME TO "+table)
		}
		d.exec(t, "CREATE INDEX plain ON locker_leases (lock_key)")
		d.exec(t, "CREATE UNIQUE INDEX wide ON locker_leases (lock_key, token)")
		_, err = locker.Open(ctx, d.url)
		wantError(t, err, "no primary key")
		servertest.WantFinding(t, b, "schema", locker.SeverityUnsafe, "ADD PRIMARY KEY (lock_key)")
		servertest.WantFinding(t, b, "schema", locker.SeverityUnsafe, "ADD PRIMARY KEY (scope, lock_key)")

		d.exec(t, "CREATE UNIQUE INDEX equivalent ON locker_leases (lock_key)")
		b = open(t, d.url, locker.Config{})
		lease, err := b.Extend(ctx, acquire(t, b, "k"))
		check(t, err)
		check(t, b.Release(ctx, lease))
		_, err = b.ClaimRecord(ctx, "k", 2)
		wantError(t, err, "unique")

		cycle(t, open(t, d.urlWithoutCatalog(t), locker.Config{}))
		if d.dialect == sqlbackend.MySQL {
			d.exec(t, strings.Replace(sqlbackend.MySQLGuardTable, "PRIMARY KEY", "", 1))
			tx, err := d.BeginTx(ctx, nil)
			check(t, err)
			check(t, sqlbackend.Guard(ctx, tx, d.dialect, "k", 1))
			check(t, sqlbackend.Guard(ctx, tx, d.dialect, "k", 2))
			servertest.WantStale(t, sqlbackend.Guard(ctx, tx, d.dialect, "k", 1))
			check(t, tx.Rollback())
		}
	})
}

// urlWithoutCatalog returns the URL of a user who can take locks, but cannot see the table's keys.
func (d database) urlWithoutCatalog(t *testing.T) string {
	t.Helper()
	const columns = "(lock_key, version, request_id, holder, token, ttl_ns, written_us)"
	url := d.url + "&table=hidden"
	open(t, url, locker.Config{})
	d.exec(t, "CREATE DATABASE private") // everybody may see all of MariaDB's database test
	d.exec(t, "CREATE USER blind")
	table := "hidden"
	if d.dialect == sqlbackend.Postgres {
		d.exec(t, "REVOKE SELECT ON pg_index FROM PUBLIC")
		url += "&user=blind"
	} else {
		table = "private.hidden"
		d.exec(t, "RENAME TABLE hidden TO "+table)
		url = strings.NewReplacer("root@", "blind@", "/test?", "/private?").Replace(url)
	}
	d.exec(t, "GRANT SELECT "+columns+", INSERT "+columns+", UPDATE "+columns+" ON "+table+" TO blind")
	return url
}
