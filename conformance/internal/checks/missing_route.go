package checks

import (
	"errors"
	"fmt"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance/internal/faultnet"
)

// missingRoute answers each request of a renewal or a lookup in turn with a proxy's 404, and warns if that
// counts as a missing lock. It cannot fail the backend, whose server may report one in the same way. The
// client may have given up its session afterwards.
//
// It leaves out Release, because the request does arrive, so that the lock would really be gone.
func (t *trial) missingRoute(client, rival contender, net *Network) {
	if !t.speaksHTTP.Load() || t.freesOnDisconnect() { // the proxy also closes the connection
		return
	}
	calls := []scenario{extendOf(longLease)}
	if offersBatches(client.Locker) {
		calls = append(calls, longLease.scenario("ExtendBatch", callExtendBatch))
	}
	calls = append(calls, readOf("Inspect", inspectFinds), readOf("List", listFinds))
	for _, c := range calls {
		for n := 1; n <= maxRequests; n++ {
			e := &execution{
				ledger: t.ledger(fmt.Sprintf("%s, with a proxy's 404 at request %d", c.name, n)),
				plan:   experiment{scenario: c}, client: client, net: net, rival: rival,
			}
			answered, err := e.answerNotFound(n)
			if !answered {
				break
			}
			if errors.Is(err, locker.ErrLost) || errors.Is(err, errNotFound) {
				t.warnf("%s took a proxy's 404 page for a missing lock; if the server's own reply can be told from "+
					"that page, trust only the server's", c.name)
				return
			}
		}
	}
}

// answerNotFound runs the call, and reports whether it got a proxy's 404 for request n.
func (e *execution) answerNotFound(n int) (answered bool, err error) {
	e.req = e.request(e.t.long)
	e.plan.prepare(e)
	call := e.startHeld()
	if e.advance(call, n) {
		e.deliver()
		e.net.DamageReplies(func(reply []byte) []byte {
			page := faultnet.NotFound(reply)
			answered = answered || page != nil
			return page
		})
	}
	e.net.Heal()
	err = e.await(call)
	e.release(e.client)
	e.release(e.rival)
	return answered, err
}
