package compat

import (
	"strconv"
	"strings"
	"sync"
	"testing"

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
