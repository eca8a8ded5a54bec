package script

import (
	"crypto/rand"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
	"unicode"
)

// Store names the keys under one prefix and builds one Locker's calls.
type Store struct {
	prefix    string
	channel   string
	retention string
	pinned    atomic.Bool
	grouped   atomic.Bool
}

// NewStore returns a Store with a channel of its own.
func NewStore(prefix string, retention time.Duration) (*Store, error) {
	invalid := func(r rune) bool {
		brace := r == '{' || r == '}'
		return brace || unicode.IsSpace(r) || unicode.IsControl(r)
	}
	if len(prefix) > 128 || strings.ContainsFunc(prefix, invalid) {
		return nil, fmt.Errorf("invalid prefix %q: use at most 128 bytes, without spaces or braces", prefix)
	}
	if retention < TombstoneTTL {
		return nil, fmt.Errorf("retention %v is too short: the minimum is %v", retention, TombstoneTTL)
	}
	return &Store{prefix: prefix, channel: prefix + "notices:" + rand.Text()[:16], retention: micros(retention)}, nil
}

// Channel returns the channel on which scripts publish events for this Store's requests.
func (s *Store) Channel() string { return s.channel }

// Pin makes later calls store held locks without an expiry, out of reach of the volatile-*
// eviction policies. Locks that are never released then need [Store.Reclaim].
func (s *Store) Pin() { s.pinned.Store(true) }

// Pinned reports whether Pin was called.
func (s *Store) Pinned() bool { return s.pinned.Load() }

// SetGrouped sets whether calls for different locks may share a script. That needs one server
// that has all keys.
func (s *Store) SetGrouped(grouped bool) { s.grouped.Store(grouped) }

var (
	escapeName    = strings.NewReplacer("%", "%25", "{", "%7B", "}", "%7D")
	unescapeName  = strings.NewReplacer("%25", "%", "%7B", "{", "%7D", "}")
	escapePattern = strings.NewReplacer(`\`, `\\`, "*", `\*`, "?", `\?`, "[", `\[`, "]", `\]`)
)

// StateKey returns the key of a lock's state. The name is its hash tag, which keeps the lock's keys
// in one hash slot.
func (s *Store) StateKey(name string) string { return s.prefix + "{" + escapeName.Replace(name) + "}" }

const tombstoneInfix = ":gone:"

// ReadersSuffix turns the key of a lock's state into the key of its set of readers.
const ReadersSuffix = ":readers"

// ProbeKey returns a key for [Probe] or [Identify]. No lock's name is escaped to it.
func (s *Store) ProbeKey(suffix string) string { return s.prefix + "{%probe" + suffix + "}" }

// Pattern returns a SCAN pattern that matches the state keys and, by their last letter, the sets
// of readers.
func (s *Store) Pattern() string { return escapePattern.Replace(s.prefix) + "{*[}s]" }

// Name returns the name of the lock whose state is at key.
func (s *Store) Name(key string) (name string, ok bool) {
	name = unescapeName.Replace(strings.TrimSuffix(strings.TrimPrefix(key, s.prefix+"{"), "}"))
	return name, s.StateKey(name) == key
}

// call builds a call that declares the keys of a lock, as calls.lua lists them.
func (s *Store) call(script Script, name, id string, args ...string) Call {
	state := s.StateKey(name)
	// The other three keys are parts of one string, which saves two allocations.
	joined := state + ":order" + state + ":seen" + state + tombstoneInfix + id
	orderEnd := len(state) + len(":order")
	seenEnd := orderEnd + len(state) + len(":seen")
	order, seen, tombstone := joined[:orderEnd], joined[orderEnd:seenEnd], joined[seenEnd:]

	// The keys and the arguments share one array. The keys' capacity ends where the arguments begin.
	const keyCount = 4
	all := make([]string, 0, keyCount+1+len(args))
	all = append(all, state, order, seen, tombstone, id)
	all = append(all, args...)
	return Call{Script: script, Keys: all[:keyCount:keyCount], Priority: Normal, store: s, args: all[keyCount:]}
}

// micros formats d in microseconds, rounded up.
func micros(d time.Duration) string {
	n := d.Microseconds()
	if d%time.Microsecond > 0 {
		n++
	}
	return strconv.FormatInt(n, 10)
}
