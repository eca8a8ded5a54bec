package checks

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/locker/locker"
)

// timelineLength is the maximum number of lines in a timeline.
const timelineLength = 10

// An entry is one line of a timeline: a call or a fault.
type entry struct {
	client  int       // 0 for the suite itself
	what    string    // the method, or a description of the fault
	called  time.Time // zero unless the entry is a call
	at      time.Time // when the call returned or the fault was injected
	waiting bool      // the call has not returned
	shared  bool      // the call is an Acquire with Request.Shared
	lease   locker.Lease
	err     error
	repeats int // how many identical refusals came directly before
}

// add appends an entry. Consecutive refusals of a polling client take one line.
func (k *keyRecord) add(e entry) {
	if n := len(k.entries); n > 0 {
		last := &k.entries[n-1]
		if last.client == e.client && last.refused() && e.refused() {
			e.repeats = last.repeats + 1
			*last = e
			return
		}
	}
	k.entries = append(k.entries[max(0, len(k.entries)+1-timelineLength):], e)
}

func (e entry) refused() bool { return errors.Is(e.err, locker.ErrHeld) }

// timeline describes the events that led to a failure, with times relative to began. It follows the
// key that the message quotes, or else the key that was used last.
func (j *journal) timeline(began time.Time, class Class, message string) string {
	j.mu.Lock()
	defer j.mu.Unlock()
	key, heading := j.lastKey, "timeline of the last key used, %.100q:\n"
	for name := range j.keys {
		if name != "" && strings.Contains(message, strconv.Quote(name)) {
			key, heading = name, "timeline of %.100q:\n"
			break
		}
	}
	entries := j.entries(j.record(key), class)
	if len(entries) == 0 {
		return ""
	}
	var b strings.Builder
	fmt.Fprintf(&b, heading, key)
	for _, e := range entries {
		fmt.Fprintf(&b, "%8.3fs  ", e.at.Sub(began).Seconds())
		if e.client > 0 {
			fmt.Fprintf(&b, "client %d: ", e.client)
		}
		b.WriteString(e.describe(began) + "\n")
	}
	return b.String()
}

// oldestPending describes the call that has gone longest without returning, as the end of a sentence.
// It returns "" if there is none.
func (j *journal) oldestPending() (text string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	var longest time.Duration
	for key, k := range j.keys {
		for e := range k.pending {
			if age := time.Since(e.called); age > longest {
				longest = age
				text = fmt.Sprintf("; %s of %q has not returned for %v", e.what, key, age.Round(time.Millisecond))
			}
		}
	}
	return text
}

// entries merges the calls on a key with the faults of the clients that made them. If the key has
// proof of a violation of the given class, the entries end there.
func (j *journal) entries(k *keyRecord, class Class) []entry {
	entries, until := slices.Clone(k.entries), time.Now()
	if k.worst == class {
		entries, until = slices.Clone(k.proof), k.proof[len(k.proof)-1].at
	}
	for e := range k.pending {
		entries = append(entries, entry{client: e.client, what: e.what, at: e.called, waiting: true})
	}
	for _, fault := range j.faults {
		affects := func(e entry) bool { return fault.client == 0 || fault.client == e.client }
		if slices.ContainsFunc(entries, affects) {
			entries = append(entries, fault)
		}
	}
	entries = slices.DeleteFunc(entries, func(e entry) bool { return e.at.After(until) })
	slices.SortStableFunc(entries, func(a, b entry) int { return a.at.Compare(b.at) })
	return entries[max(0, len(entries)-timelineLength):]
}

func (e entry) describe(began time.Time) string {
	const slowCall = 50 * time.Millisecond
	call := e.what
	if e.shared {
		call += " (shared)"
	}
	switch {
	case e.waiting:
		return call + " is called and has not returned"
	case e.called.IsZero():
		return e.what
	case e.at.Sub(e.called) > slowCall:
		call += fmt.Sprintf(" (called at %.3fs)", e.called.Sub(began).Seconds())
	}
	switch {
	case e.repeats > 0:
		return fmt.Sprintf("%s returns ErrHeld (%d times in a row)", call, e.repeats+1)
	case e.refused():
		return call + " returns ErrHeld"
	case errors.Is(e.err, locker.ErrLost):
		return call + " returns ErrLost"
	case e.err != nil:
		return fmt.Sprintf("%s fails: %v", call, e.err)
	case e.what == methodRelease && e.lease.Token == 0:
		return call + " withdraws a request"
	case e.what == methodRelease:
		return fmt.Sprintf("%s of token %d succeeds", call, e.lease.Token)
	}
	until := e.lease.Start.Add(e.lease.TTL).Sub(began)
	return fmt.Sprintf("%s returns token %d, valid until %.3fs", call, e.lease.Token, until.Seconds())
}
