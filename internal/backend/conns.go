package backend

import "context"

type freeConnsKey struct{}

// WithFreeConns asks a Review that is called with the returned context to call report with the number of
// connections that the server would still accept. Backends whose servers have few of them do so.
func WithFreeConns(ctx context.Context, report func(free int)) context.Context {
	return context.WithValue(ctx, freeConnsKey{}, report)
}

// FreeConnsReport returns the function that was passed to WithFreeConns, or nil.
func FreeConnsReport(ctx context.Context) func(free int) {
	report, _ := ctx.Value(freeConnsKey{}).(func(int))
	return report
}

// PostgresFreeConns selects that number, within the limits of the server, the database and the role.
const PostgresFreeConns = `SELECT LEAST(
	current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
		- COALESCE(current_setting('reserved_connections', true)::int, 0) - count(datid),
	(SELECT NULLIF(datconnlimit, -1) FROM pg_database WHERE datname = current_database())
		- count(*) FILTER (WHERE datname = current_database()),
	(SELECT NULLIF(rolconnlimit, -1) FROM pg_roles WHERE rolname = session_user)
		- count(datid) FILTER (WHERE usename = session_user)
) FROM pg_stat_activity`
