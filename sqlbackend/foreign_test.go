package sqlbackend_test

import (
	"strings"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

func TestForeignTable(t *testing.T) {
	const advice = "is not locker's: choose another name"
	each(t, allServers, func(t *testing.T, d database) {
		for table, columns := range map[string]string{
			"shedlock": "name varchar(64) PRIMARY KEY, locked_by varchar(255)",
			"int_lock": "lock_key char(36), region varchar(100), PRIMARY KEY (lock_key, region)",
			"same_key": "lock_key char(36) PRIMARY KEY, owner varchar(100)",
		} {
			d.exec(t, "CREATE TABLE "+table+" ("+columns+")")
			_, err := locker.Open(t.Context(), d.url+"&table="+table)
			if err == nil || !strings.Contains(err.Error(), advice) || strings.Contains(err.Error(), "ALTER") {
				t.Errorf("%s: got %v, want only the advice to choose another name", table, err)
			}
		}

		d.exec(t, "CREATE TABLE sales_records (id int PRIMARY KEY)")
		b := open(t, d.url+"&table=sales", locker.Config{})
		_, err := b.ClaimRecord(t.Context(), "k", 1)
		wantError(t, err, advice)
		_, err = b.ReadRecord(t.Context(), "k")
		wantError(t, err, advice)
		servertest.WantFinding(t, b, "schema", locker.SeverityUnsafe, advice)
	})
}
