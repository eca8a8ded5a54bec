//go:build linux

package command

import (
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/locker/locker/internal/test/servertest"
)

// The checks that need the most connections come first.
func TestCheckLeavesHalfOfTheConnections(t *testing.T) {
	servertest.Long(t)
	for _, scheme := range []string{"postgres:", "postgres+table:"} {
		t.Run(scheme, func(t *testing.T) {
			t.Parallel()
			const free = 46 // besides the superuser's three, and the observer
			server := servertest.Postgres(t, servertest.PostgresOptions{Private: true, Args: []string{"-c", "max_connections=50"}})
			observer, err := pgx.Connect(t.Context(), server.URL)
			servertest.Must(t, err)
			defer observer.Close(t.Context())
			s := start(t, lockFolder(t), "check", "--json", strings.Replace(server.URL, "postgres:", scheme, 1))
			peak := 0
			sample := func() bool {
				var open int
				const count = "SELECT count(*) - 1 FROM pg_stat_activity WHERE backend_type = 'client backend'"
				servertest.Must(t, observer.QueryRow(t.Context(), count).Scan(&open))
				peak = max(peak, open)
				return peak > uncountedConns
			}
			servertest.Eventually(t, "the suite is under way", sample)
			for began := time.Now(); time.Since(began) < 5*time.Second; time.Sleep(20 * time.Millisecond) {
				sample()
			}
			servertest.Must(t, s.Process.Signal(syscall.SIGKILL))
			<-s.done
			if peak > free/2 {
				t.Errorf("check opened %d of %d free connections", peak, free)
			}
		})
	}
}
