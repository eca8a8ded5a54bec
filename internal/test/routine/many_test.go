package routine

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

// The test is not parallel, because starting all servers at once could make other tests time out.
func TestManyLocksOnAnUnevenServer(t *testing.T) {
	servertest.Long(t)
	var all sync.WaitGroup
	for _, b := range backends {
		if !slices.Contains([]string{"redis", "etcd", "advisory", "postgres-table"}, b.name) {
			continue // the others share their code, and 9,000 locks would strain the race detector
		}
		all.Go(func() {
			t.Run(b.name, func(t *testing.T) {
				d := b.start(t, false)
				d.openRival(t)
				servertest.Must(t, newScene(t, subject{d, "url", false}).keepMany())
			})
		})
	}
	all.Wait()
}

// During the pause, each batch of renewals could start a login. With SCRAM, that takes four slow replies.
func TestManyLocksOnATableThatIsSlowAfterAPause(t *testing.T) {
	servertest.Long(t)
	server := servertest.Postgres(t, servertest.PostgresOptions{
		HBA: "local all all trust\nhost all " + appUser + " 127.0.0.1/32 scram-sha-256\nhost all all 127.0.0.1/32 trust\n",
	})
	exec(t, openDB(t, "pgx", server.URL), "CREATE ROLE "+appUser+" SUPERUSER LOGIN PASSWORD '"+fleetPassword+"'")
	d := &deployment{url: "postgres+table://" + fleetLogin + server.Addr + "/postgres?sslmode=disable"}
	for _, reply := range []time.Duration{900 * time.Millisecond, 1200 * time.Millisecond} {
		t.Run(reply.String(), func(t *testing.T) {
			d.inFakeTime(t, func(t *testing.T, d *deployment) {
				servertest.Must(t, newScene(t, subject{d, "url", false}).keepManyAfterPause(reply))
			})
		})
	}
}

// keepManyAfterPause takes a thousand locks over one renewal interval. It holds them through a pause, and
// then for two TTLs of slow replies.
func (s *scene) keepManyAfterPause(reply time.Duration) error {
	const ttl = 15 * time.Second
	locks, began := make([]*locker.Lock, 1000), time.Now()
	for i := range locks {
		time.Sleep(time.Until(began.Add(ttl / 3 * time.Duration(i) / time.Duration(len(locks)))))
		var err error
		if locks[i], err = s.client.Acquire(s.ctx, fmt.Sprint(s.keys, i), locker.WithTTL(ttl)); err != nil {
			return err
		}
	}
	time.Sleep(11 * time.Second)
	s.net.pause(4 * time.Second)
	s.net.slow(reply)
	defer s.net.slow(0)
	time.Sleep(2 * ttl)
	return losses(locks)
}

// keepMany holds a thousand locks for two TTLs, while replies take anything up to a second.
func (s *scene) keepMany() error {
	const ttl = 15 * time.Second
	locks := make([]*locker.Lock, 1000)
	for i := range locks {
		var err error
		if locks[i], err = s.client.Acquire(s.ctx, fmt.Sprint(s.keys, i), locker.WithTTL(ttl)); err != nil {
			return err
		}
	}
	s.net.unsteady(time.Second)
	defer s.net.unsteady(0)
	time.Sleep(2 * ttl)
	return losses(locks)
}

// losses returns an error if any of the locks is lost.
func losses(locks []*locker.Lock) error {
	var lost []error
	for _, l := range locks {
		if err := l.Err(); err != nil {
			lost = append(lost, err)
		}
	}
	if len(lost) > 0 {
		return fmt.Errorf("%d locks were lost, among them: %w", len(lost), lost[0])
	}
	return nil
}
