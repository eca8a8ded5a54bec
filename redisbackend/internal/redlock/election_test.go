package redlock

import (
	"testing"

	"github.com/locker/locker/redisbackend/internal/script"
)

func TestGrantNeedsAMajorityWithItsToken(t *testing.T) {
	for _, raise := range []script.Reply{{Status: script.OK, Token: 2}, {Status: script.Lost}} {
		e := &election{
			round:   &round{group: &Group{quorum: 2}},
			ballots: []ballot{{token: 1, raisedTo: 2}, {token: 2}, {}},
			votes:   2,
			target:  2,
		}
		r := &reply{from: &server{index: 0}, raised: true}
		r.Reply = raise
		e.count(r)
		if _, won := e.winner(); won != (raise.Status == script.OK) {
			t.Errorf("won = %t after the raise has replied %q", won, raise.Status)
		}
	}
}
