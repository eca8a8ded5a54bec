package checks

import (
	"errors"
	"fmt"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance/internal/faultnet"
)

// missingRoute answers each request of a holder's calls in turn with a proxy's 404, and warns if that
// counts as a lost lock. It cannot fail the backend, whose server may report a missing lock in the same
// way. The client may have given up its session afterwards.
func (t *trial) missingRoute(client contender, net *Network) {
	if !t.speaksHTTP.Load() || t.freesOnDisconnect() { // the proxy also closes the connection
		return
	}
	calls := []scenario{extendOf(longLease), releaseOf(longLease)}
	if offersBatches(client.Locker) {
		calls = append(calls, longLease.scenario("ExtendBatch", callExtendBatch))
	}
	for _, c := range calls {
		for n := 1; n <= maxRequests; n++ {
			e := &execution{
				ledger: t.ledger(fmt.Sprintf("%s, with a proxy's 404 at request %d", c.name, n)),
				plan:   experiment{scenario: c}, client: client, net: net,
			}
			answered, err := e.answerNotFound(n)
			if !answered {
				break
			}
			if errors.Is(err, locker.ErrLost) {
				t.warnf("%s returned ErrLost for a proxy's 404 page; if the server's own reply for a missing lock "+
					"differs from that, return ErrLost only for the server's", c.name)
				return
			}
		}
	}
}

// answerNotFound runs the call, and reports whether it got a proxy's 404 for request n.
func (e *execution) answerNotFound(n int) (answered bool, err error) {
	e.req = e.request(e.t.long)
	e.plan.scenario.prepare(e)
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
	e.forfeit(e.client)
	e.discard(e.client, e.lease)
	return answered, err
}
