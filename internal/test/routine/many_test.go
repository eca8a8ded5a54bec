package routine

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/servertest"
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
