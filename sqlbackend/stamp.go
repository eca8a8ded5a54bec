package sqlbackend

import (
	"context"
	"errors"
	"maps"
	"sync"
	"time"

	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/sqlbackend/internal/pool"
)

// A grant statement that is delayed in the network would read its rows too late, after a request has
// been withdrawn. So each carries a stamp, and writes only while the floor is below that stamp. To bar a
// statement that has had no reply, the store raises the floor to its stamp. Any number would be safe.
// A recent time of the server is usually above the floor, and below the tokens of other writes.
//
// A barred statement still reads, so the other requests of its group go on to Put.

// stampLag keeps stamps behind the tokens of the writes in flight, which a higher floor would reject.
// It must be well below the 20 s by which the clean-up keeps the floor behind the clock.
const stampLag = 5 * time.Second

// grants tracks the grant statements that have had no reply.
type grants struct {
	mu         sync.Mutex
	unanswered map[string]int64 // stamps by request ID
	serverTime time.Time        // in the latest reply
	received   time.Time        // that reply, by the local clock
}

func (g *grants) setClock(serverTime time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.serverTime = serverTime
	g.received = time.Now()
}

// newStamp returns the stamp for a statement that is about to be sent.
func (g *grants) newStamp() int64 {
	g.mu.Lock()
	defer g.mu.Unlock()
	serverNow := g.serverTime.Add(time.Since(g.received)) // an estimate
	return serverNow.Add(-stampLag).UnixMicro()
}

// admit records that a request is part of the statement with this stamp. It returns an error instead
// if the request must not be sent.
func (g *grants) admit(request backend.Grant, stamp int64) error {
	if !g.begin(request.ID, stamp) {
		return errUnconfirmed
	}
	if request.Finished() { // checked after begin, so that a later withdrawal finds a stamp to bar
		g.end(request.ID, stamp)
		return errors.ErrUnsupported
	}
	return nil
}

// begin records a request's stamp. It returns false if the request has a statement without a reply.
func (g *grants) begin(id string, stamp int64) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if _, pending := g.unanswered[id]; pending {
		return false
	}
	if g.unanswered == nil {
		g.unanswered = make(map[string]int64)
	}
	g.unanswered[id] = stamp
	return true
}

// end forgets a statement that has had a reply, or was not sent.
func (g *grants) end(id string, stamp int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.unanswered[id] == stamp {
		delete(g.unanswered, id)
	}
}

func (g *grants) stampOf(id string) (stamp int64, pending bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	stamp, pending = g.unanswered[id]
	return stamp, pending
}

// barred forgets the statements that a floor has stopped.
func (g *grants) barred(floor int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	maps.DeleteFunc(g.unanswered, func(_ string, stamp int64) bool { return stamp <= floor })
}

// Bar implements casbackend's internal interface for a grant in one step.
func (s *store) Bar(ctx context.Context, g backend.Grant) error {
	if _, pending := s.grants.stampOf(g.ID); !pending {
		return nil
	}
	_, err := trusted(ctx, s, pool.Writing, func(c pool.Session) (int64, error) {
		stamp, pending := s.grants.stampOf(g.ID)
		if !pending { // another request of its group was first
			return 0, nil
		}
		changed, err := c.Exec(s.sql.raiseFloor, stamp, stamp)
		if err == nil && changed == 0 {
			err = s.checkFloor(c, stamp)
		}
		if err == nil {
			s.grants.barred(stamp)
		}
		return changed, err
	})
	return s.explain(err)
}

// checkFloor returns an error unless the floor has reached a stamp. On MariaDB, a session that may not
// write changes no row, just like one that finds the floor high enough.
func (s *store) checkFloor(c pool.Session, stamp int64) error {
	entries, err := queryEntries(c, s.sql.get, []byte(floorKey))
	if err == nil && int64(entryOf(floorKey, entries).Token) < stamp {
		return errUnconfirmed
	}
	return err
}
