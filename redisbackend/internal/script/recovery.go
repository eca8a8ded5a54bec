package script

import "time"

// These durations are part of the protocol too. See recovery.lua.
const (
	// MaxRecovery limits how long a server that has restarted or was promoted grants nothing.
	MaxRecovery = time.Minute
	// RollCallTime is how long a server that seems new grants nothing. Subscriptions reconnect within a second.
	RollCallTime = 2 * time.Second
	// examined is how long grants rely on an examination of the server. No restart or failover is as quick.
	examined = 20 * time.Millisecond
)

// NoMarker is the [Recovery.Marker] of a user who may not access the key.
const NoMarker = "-"

// MarkerTag starts the hash tag of every marker. No lock's name is escaped to it.
const MarkerTag = "%run"

var rollCallScript = assemble("calls", "state", "recovery", "roll_call")

// Recovery is what a server needs to tell whether it may have lost locks. The zero value skips that.
type Recovery struct {
	Marker string        // from [Store.Marker], or NoMarker
	Age    time.Duration // since the client first reached its servers; zero in its first call
}

// Marker returns the key in which a server records when it took over. In a cluster, the suffix puts
// that key into one of the server's hash slots.
func (s *Store) Marker(suffix string) string { return s.prefix + "{" + MarkerTag + suffix + "}" }

// RollCall examines a server. One that has just started learns from it that it had a predecessor, if the
// client knew one. It replies OK, with the time of the takeover as Token and the longest recovery that
// remains, or Skipped if scripts cannot tell a restart.
func (s *Store) RollCall(r Recovery) Call {
	c := s.call(rollCallScript, "", "", micros(r.Age))
	c.Keys = []string{r.Marker}
	return c
}
