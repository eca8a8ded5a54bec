package pool

import (
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/locker/locker/internal/test/servertest"
)

func TestSessionWithALockIsNotLeftSilent(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	server := servertest.Postgres(t, servertest.PostgresOptions{Private: true})
	admin, err := pgx.Connect(ctx, server.URL)
	servertest.Must(t, err)
	defer admin.Close(ctx)
	p := newPool(t, admin.Config())

	p.mu.Lock()
	s := p.vacant("hold")
	s.maxSilence = 10 * time.Millisecond
	reservation := s.newReservation(Need{TTL: time.Hour}, s.dialed)
	p.mu.Unlock()
	servertest.Must(t, reservation.await(ctx))
	reservation.Pin()

	statements := make(map[time.Time]bool)
	servertest.Eventually(t, "the server has received several keepalives", func() bool {
		var started time.Time
		servertest.Must(t, admin.QueryRow(ctx, "SELECT query_start FROM pg_stat_activity WHERE pid = $1", s.ServerPID).Scan(&started))
		statements[started] = true
		return len(statements) > 3
	})

	reservation.Unpin()
	servertest.Eventually(t, "keepalives end with the lease", func() bool { return s.Idle() > checkInterval+s.maxSilence })
}
