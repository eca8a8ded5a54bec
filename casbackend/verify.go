package casbackend

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/locker/locker/internal/backend"
)

// This file checks a Store's results. It rejects only what no correct Store can return, even after a
// loss of data or a change of its clock.

func violation(rule string) error {
	return fmt.Errorf("the Store violates its contract: %s (test it with conformance/storetest)", rule)
}

// A correct Store may report conflicts for a while, so this error is an outage.
var errStaleReads = backend.Unavailable(errors.New(
	"the store keeps rejecting the version that it returns: another transaction has locked the record, " +
		"or reads come from a cache or a replica"))

// maxToken is the limit of [Record.Token]. Up to it, a float64 holds every integer.
const maxToken = 1 << 53

func verifyEntry(e Entry) error {
	hasVersion := e.Version != ""
	hasLease := e.ID != "" || e.TTL != 0
	switch {
	case e.Now.IsZero(), hasVersion && e.Written.IsZero():
		return violation("Get did not set Entry.Now or Entry.Written")
	case hasLease && !hasVersion:
		return violation("Get returned a record without a version")
	case e.TTL < 0, e.Token > maxToken:
		return violation("Get returned a negative TTL or a token above 2^53")
	}
	return nil
}

func verifyPage(page, previous []Entry, cursor, next string) error {
	sameCursor := next != "" && next == cursor
	switch {
	case len(page) == 0:
	case page[0].Key == "" && page[0].held():
		return violation("List did not set Entry.Key")
	case sameCursor && startAlike(page, previous):
		return violation("List returned the same page and cursor again")
	}
	return nil
}

// startAlike reports whether two batches begin with the same key.
func startAlike(a, b []Entry) bool {
	if len(a) == 0 || len(b) == 0 {
		return false
	}
	return a[0].Key == b[0].Key
}

func verifyExpired(entries []Entry) error {
	for _, e := range entries {
		if !e.Now.IsZero() && e.held() {
			return violation("Expired returned a record whose TTL has not passed")
		}
	}
	return nil
}

// clockCheck looks for a clock that counts whole seconds. That is only worth a warning, because a
// fake clock in a test may do so too.
type clockCheck struct {
	mu    sync.Mutex
	last  time.Time
	whole int  // distinct readings so far, all without a fraction
	done  bool // there is a verdict
}

// suspectReadings is how many distinct whole seconds are too many to be chance.
const suspectReadings = 4

// becameSuspect records a reading. It returns true at most once.
func (c *clockCheck) becameSuspect(now time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if now.Nanosecond() != 0 {
		c.done = true
	}
	if c.done || now.Equal(c.last) {
		return false
	}
	c.last = now
	c.whole++
	c.done = c.whole == suspectReadings
	return c.done
}
