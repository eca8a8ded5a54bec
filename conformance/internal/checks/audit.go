package checks

import (
	"context"

	"github.com/locker/locker"
)

// A violation is a grant that overlapped the previous one, or whose token did not increase.
type violation struct {
	key            string
	class          Class
	previous, next int // the clients that got the two grants
}

// serverFault is a set of events that a check may have caused on the server.
type serverFault struct {
	events locker.EarlyFree
	wiped  bool
}

// The ways in which a check disrupts a server. In a cluster, each of them can cause a failover.
var (
	serverStall   = serverFault{events: locker.EarlyFreeDisconnect}
	serverRestart = serverFault{events: locker.EarlyFreeDisconnect | locker.EarlyFreeRestart}
	serverWipe    = serverFault{events: serverRestart.events, wiped: true}
)

// disrupt calls a function of the harness that disrupts a server.
func (t *trial) disrupt(d serverFault, what string, f func(context.Context) error) {
	t.mu.Lock()
	t.caused.events |= d.events
	t.caused.wiped = t.caused.wiped || d.wiped
	if len(t.Cluster.Members) > 0 {
		t.caused.events |= locker.EarlyFreeFailover
	}
	t.mu.Unlock()
	t.outside(what, f)
}

// excused reports whether an event that the check may have caused explains v.
func (t *trial) excused(v violation) bool {
	t.mu.Lock()
	caused := t.caused
	t.mu.Unlock()
	// A grant whose session has ended can be reported after its successor, so the order of the
	// tokens depends on the next client's session. An overlap depends on both sessions.
	if t.journal.wasDisturbed(v.next) || v.class == Exclusion && t.journal.wasDisturbed(v.previous) {
		caused.events |= locker.EarlyFreeDisconnect
	}
	if v.class == Fencing && caused.events&(locker.EarlyFreeRestart|locker.EarlyFreeFailover) != 0 {
		return true // The check itself compares these tokens, according to Capabilities.Fencing.
	}
	return caused.wiped || caused.events&t.caps.EarlyFree != 0
}

// audit reports the worst violation that the journal has seen, unless the check has reported one
// as severe.
func (t *trial) audit() {
	var worst violation
	for _, v := range t.journal.allViolations() {
		if v.class > worst.class && !t.excused(v) {
			worst = v
		}
	}
	switch {
	case t.result().Class >= worst.class:
	case worst.class == Exclusion:
		t.Errorf(Exclusion, "%q was granted while another client's lease was valid", worst.key)
	default:
		t.Errorf(Fencing, "%q was granted with a token that did not increase", worst.key)
	}
}
