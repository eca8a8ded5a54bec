package script

import (
	"strconv"
	"strings"
	"time"

	"github.com/locker/locker"
)

// Votes are released, broken and inspected with the scripts for ordinary locks.
var (
	markScript       = assemble("calls", "state", "redlock_mark")
	voteScript       = assemble("calls", "state", "queue", "admit", "grant", "redlock", "redlock_vote")
	raiseScript      = assemble("calls", "state", "redlock_raise")
	extendVoteScript = assemble("calls", "state", "redlock", "redlock_extend")
	repairScript     = assemble("calls", "state", "queue", "admit", "grant", "redlock", "redlock_repair")
	yieldScript      = assemble("calls", "state", "queue", "admit", "redlock", "redlock_yield")
)

// Vote describes one attempt of a Redlock request.
type Vote struct {
	locker.Request
	Mode       Mode
	Attempt    Time // identifies the attempt, and is the proposed token
	Arrival    Time // orders the request in the queues
	Quarantine time.Duration
	ServeBy    Time // the server ignores the call after this time; zero for no limit
}

func (v Vote) label() string { return v.Attempt.String() + " " + v.Holder }

// SplitLabel splits a vote's label into the attempt and the holder's own label.
func SplitLabel(label string) (attempt Time, holder string) {
	first, holder, _ := strings.Cut(label, " ")
	n, err := strconv.ParseInt(first, 10, 64)
	if err != nil {
		return 0, label // an ordinary lock on one of the servers
	}
	return Time(n), holder
}

func (s *Store) marker() string { return s.prefix + "memory" }

// Mark records the time since which the server has lost no data. It must be the first script on
// every connection, because the server may have restarted. It replies OK with the run ID as ID.
func (s *Store) Mark(durable bool) Call {
	c := s.call(markScript, "", "", strconv.FormatBool(durable))
	c.Keys = []string{s.marker()}
	return c
}

// Vote requests the server's vote. It replies like Acquire, or Late, Quarantined or Unmarked.
// The token is the proposed one, unless the server has already accepted one as great.
func (s *Store) Vote(v Vote) Call {
	c := s.call(voteScript, v.Key, v.ID, micros(v.TTL), v.label(), string(v.Mode),
		v.Attempt.String(), v.Arrival.String(), micros(v.Quarantine), v.ServeBy.String())
	c.Keys = append(c.Keys, s.marker())
	return c
}

// Raise increases a vote's token. It replies OK with the resulting token, or Lost.
func (s *Store) Raise(v Vote, token uint64) Call {
	return s.call(raiseScript, v.Key, v.ID, strconv.FormatUint(token, 10)).StateOnly()
}

// ExtendVote renews a vote. It replies OK or Lost.
func (s *Store) ExtendVote(v Vote) Call {
	return s.call(extendVoteScript, v.Key, v.ID, micros(v.TTL), v.label(), v.Attempt.String()).
		StateOnly().At(Renewal)
}

// Repair gives a free vote to a request that holds a majority until ends. It replies OK if it did.
func (s *Store) Repair(v Vote, token uint64, ends Time) Call {
	c := s.call(repairScript, v.Key, v.ID, ends.String(), v.label(), strconv.FormatUint(token, 10),
		micros(v.Quarantine), v.ServeBy.String())
	c.Keys = append(c.Keys, s.marker())
	return c
}

// Yield returns the vote of a failed attempt. A request that waits goes back to its position in the
// queue. It replies OK or Skipped.
func (s *Store) Yield(v Vote) Call {
	return s.call(yieldScript, v.Key, v.ID, string(v.Mode), v.Attempt.String(), v.Arrival.String())
}
