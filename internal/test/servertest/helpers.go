package servertest

import (
	"bytes"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/locker/locker"
)

// eventTimeout is generous, so that only a bug and not a busy machine exceeds it.
const eventTimeout = 30 * time.Second

// Must ends the test if err is not nil.
func Must(tb testing.TB, err error) {
	tb.Helper()
	if err != nil {
		tb.Fatal(err)
	}
}

// Eventually polls until done returns true, and ends the test if that takes too long.
func Eventually(tb testing.TB, what string, done func() bool) {
	tb.Helper()
	tick := time.NewTicker(2 * time.Millisecond)
	defer tick.Stop()
	for deadline := time.Now().Add(eventTimeout); !done(); <-tick.C {
		if time.Now().After(deadline) {
			tb.Fatalf("timed out waiting until %s", what)
		}
	}
}

// Receive returns the next value from a channel, and ends the test if that takes too long.
func Receive[T any](tb testing.TB, from <-chan T) (value T) {
	tb.Helper()
	select {
	case value = <-from:
	case <-time.NewTimer(eventTimeout).C:
		tb.Fatal("timed out waiting for an event")
	}
	return value
}

// Acquire acquires a lease, or ends the test.
func Acquire(tb testing.TB, l locker.Locker, req locker.Request) locker.Lease {
	tb.Helper()
	lease, err := l.Acquire(tb.Context(), req)
	if err != nil {
		tb.Fatalf("acquire %q: %v", req.Key, err)
	}
	return lease
}

// Release releases a lease, or ends the test.
func Release(tb testing.TB, l locker.Locker, lease locker.Lease) {
	tb.Helper()
	if err := l.Release(tb.Context(), lease); err != nil {
		tb.Fatalf("release %q: %v", lease.Key, err)
	}
}

// WantStale checks that err matches locker.ErrStaleToken.
func WantStale(tb testing.TB, err error) {
	tb.Helper()
	if !errors.Is(err, locker.ErrStaleToken) {
		tb.Errorf("got %v, want ErrStaleToken", err)
	}
}

// WantRecord checks the stored record of want.Key.
func WantRecord(tb testing.TB, store locker.RecordStore, want locker.Record) {
	tb.Helper()
	got, err := store.ReadRecord(tb.Context(), want.Key)
	Must(tb, err)
	if got.Key != want.Key || got.Token != want.Token || got.Seq != want.Seq || !bytes.Equal(got.Value, want.Value) {
		tb.Errorf("ReadRecord = %.80v, want %.80v", got, want)
	}
}

// WantFinding returns the message of a review's finding that has the given topic and severity and
// contains all of the texts. It ends the test if there is none.
func WantFinding(tb testing.TB, r locker.Reviewer, topic string, severity locker.Severity, texts ...string) string {
	tb.Helper()
	findings, err := r.Review(tb.Context())
	Must(tb, err)
	for _, f := range findings {
		matches := f.Topic == topic && f.Severity == severity
		for _, text := range texts {
			matches = matches && strings.Contains(f.Message, text)
		}
		if matches {
			return f.Message
		}
	}
	tb.Fatalf("Review = %v, want %s: %v with %q", findings, topic, severity, texts)
	return ""
}
