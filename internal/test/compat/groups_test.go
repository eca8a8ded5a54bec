package compat

import (
	"crypto/rand"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker/internal/servertest"
	"github.com/locker/locker/internal/test/compat/peer"
)

// The last release that sends each grant and release alone competes for a PostgreSQL table's keys with
// two processes that group theirs, because they have one connection for many callers.
func TestGroupsBesideSingleStatements(t *testing.T) {
	servertest.Long(t)
	watchSources(t)
	const keys, turns = 12, 20
	server := servertest.Postgres(t, servertest.PostgresOptions{Private: true})
	s := store{url: strings.Replace(server.URL, "://", "+table://", 1) + "&poll=10ms&max_conns=2"}
	current := currentPeer(t)
	processes := []*process{release5.buildPeer(t).start(t, s), current.start(t, s), current.start(t, s)}
	must(t, servertest.RecordGroups(t.Context(), server))

	var contenders sync.WaitGroup
	for key := range keys {
		request := peer.Request{Key: "grouped/" + strconv.Itoa(key), TTL: longTTL}
		var section criticalSection
		for _, p := range processes {
			contenders.Go(func() {
				for range turns {
					lock, err := p.call("Acquire", request)
					if err == nil {
						err = section.use(p, lock)
					}
					if err != nil {
						t.Error(err)
						return
					}
				}
			})
		}
	}
	contenders.Wait()
	must(t, servertest.VerifyGrouped(t.Context(), server, "grouped/"))
}

// A group grants many keys at once, so its callers must be able to give up many at once too. They must
// leave no more keys locked than in the last release that sends each statement alone.
func TestGroupsOnASlowServer(t *testing.T) {
	servertest.Long(t)
	watchSources(t)
	server := servertest.Postgres(t, servertest.PostgresOptions{Private: true})
	s := store{url: strings.Replace(server.URL, "://", "+table://", 1)}
	current := currentPeer(t)
	observer := current.start(t, s)
	must(t, servertest.RecordGroups(t.Context(), server))
	old, now := newCaller(t, release5.buildPeer(t), s, nil), newCaller(t, current, s, nil)

	var oldKeys, keys []string
	var both sync.WaitGroup
	both.Go(func() { oldKeys = old.giveUp() })
	both.Go(func() { keys = now.giveUp() })
	both.Wait()
	if before, left := observer.countHeld(oldKeys), observer.countHeld(keys); left > before {
		t.Errorf("%d of %d keys stay locked, and %d in %s", left, len(keys), before, release5)
	}
	must(t, servertest.VerifyGrouped(t.Context(), server, "grouped/"))
}

// giveUp makes calls that end before the server's replies, and returns their keys a while later.
func (c *caller) giveUp() (keys []string) {
	c.relay.slow(20 * time.Millisecond)
	c.calls(30, peer.Request{}) // opens the connections
	c.relay.slow(300 * time.Millisecond)
	var calls sync.WaitGroup
	for range 800 {
		key := "grouped/" + rand.Text()
		keys = append(keys, key)
		calls.Go(func() { _, _ = c.call("Do", peer.Request{Key: key, TTL: longTTL, Timeout: 250 * time.Millisecond}) })
		time.Sleep(5 * time.Millisecond)
	}
	calls.Wait()
	time.Sleep(6 * time.Second) // longer than a release timeout
	return keys
}

func (p *process) countHeld(keys []string) (held int) {
	for _, key := range keys {
		if p.do("Inspect", peer.Request{Key: key}).Holding.Token != 0 {
			held++
		}
	}
	return held
}
