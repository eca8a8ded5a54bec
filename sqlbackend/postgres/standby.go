package postgres

import (
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/stdlib"
)

// canceledWait is a key in a connection's custom data.
const canceledWait = "locker.canceledWait"

// noteCanceledWait records the warning that a commit has stopped waiting for a synchronous standby. That
// warning has no code of its own and its text is translated, so it is known by the function that sends it.
func noteCanceledWait(conn *pgconn.PgConn, notice *pgconn.Notice) {
	if notice.Routine == "SyncRepWaitForLSN" {
		conn.CustomData()[canceledWait] = true
	}
}

// noticingConn is a connection whose notices go to noteCanceledWait.
type noticingConn struct{ *stdlib.Conn }

// TakeCanceledWait reports whether a wait has been canceled since the last call.
func (c noticingConn) TakeCanceledWait() bool {
	data := c.Conn.Conn().PgConn().CustomData()
	_, canceled := data[canceledWait]
	delete(data, canceledWait)
	return canceled
}
