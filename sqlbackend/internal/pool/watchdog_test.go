package pool

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"testing"
	"time"

	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/sqlbackend/internal/dberr"
)

// silent is a driver whose statements never get a reply.
type silent struct {
	driver.Connector
	driver.Conn
}

func (s silent) Connect(context.Context) (driver.Conn, error) { return s, nil }

func (silent) Close() error { return nil }

// Prepare is reached by a probe that gets the connection which was just given up.
func (silent) Prepare(string) (driver.Stmt, error) { return nil, errors.ErrUnsupported }

func (silent) ExecContext(ctx context.Context, _ string, _ []driver.NamedValue) (driver.Result, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func TestWatchdogGivesUpIfItCannotAsk(t *testing.T) {
	for _, tt := range []struct {
		name        string
		conns, busy int
		want        time.Duration
	}{
		{"one connection", 1, 0, 4 * time.Second},
		{"the application has the others", 4, 3, 11 * time.Second},
	} {
		t.Run(tt.name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				db := sql.OpenDB(silent{})
				defer db.Close()
				db.SetMaxOpenConns(tt.conns)
				for range tt.busy {
					conn, err := db.Conn(t.Context())
					if err != nil {
						t.Fatal(err)
					}
					defer conn.Close()
				}
				p := New(db, false, "")
				defer p.Close()
				start := time.Now()
				_, _, err := try(t.Context(), p, Writing, func(c Session) (int64, error) { return c.Exec("") })
				if took := time.Since(start); !errors.Is(err, dberr.ErrDead) || took != tt.want {
					t.Errorf("got %v after %v, want dberr.ErrDead after %v", err, took, tt.want)
				}
			})
		})
	}
}
