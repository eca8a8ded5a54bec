package pgtest

import (
	"context"

	"github.com/jackc/pgx/v5"

	"github.com/locker/locker/internal/test/servertest"
)

// ReadOnly returns a hook that sets default_transaction_read_only to "on" or "off", as an operator does
// before a switchover.
func ReadOnly(server *servertest.Server, value string) func(context.Context) error {
	return func(ctx context.Context) error {
		conn, err := pgx.Connect(ctx, server.URL)
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		for _, statement := range []string{"ALTER SYSTEM SET default_transaction_read_only = " + value, "SELECT pg_reload_conf()"} {
			if _, err := conn.Exec(ctx, statement); err != nil {
				return err
			}
		}
		for current := ""; current != value; { // a reload takes effect a moment later
			if err := conn.QueryRow(ctx, "SHOW default_transaction_read_only").Scan(&current); err != nil {
				return err
			}
		}
		return nil
	}
}
