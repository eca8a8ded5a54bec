//go:build linux || darwin

package guards

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

var cases = []struct {
	name string
	run  func(*testing.T, resource)
}{
	{"order", testOrder},
	{"read", testReadRecordsItsToken},
	{"keys", testKeysAreIndependent},
	{"first-use", testRaceForANewKey},
	{"overtaking", testReadDuringOlderWrites},
	{"crash", testCrash},
}

func TestGuards(t *testing.T) {
	servertest.Standard(t)
	for _, g := range guards {
		t.Run(g.name, func(t *testing.T) {
			if !g.quick {
				servertest.Long(t)
			}
			r := g.open(t)
			for _, c := range cases {
				t.Run(c.name, func(t *testing.T) { c.run(t, r) })
			}
		})
	}
}

// edgeTokens returns, in order, the tokens around each point at which a representation changes.
func edgeTokens() []uint64 {
	tokens := []uint64{1, math.MaxUint64 - 1, math.MaxUint64}
	for _, edge := range []uint64{10, 1000, 1 << 31, 1 << 32, 1 << 53, 1e16, 1 << 63, 1e19} {
		tokens = append(tokens, edge-1, edge, edge+1)
	}
	slices.Sort(tokens)
	return tokens
}

// wantStale checks that a token can neither read nor write the test's key.
func wantStale(t *testing.T, r resource, token, highest uint64) {
	t.Helper()
	if err := r.write(t.Name(), token, "stale"); !errors.Is(err, locker.ErrStaleToken) {
		t.Fatalf("a write with token %d after %d returned %v", token, highest, err)
	}
	if value, err := r.read(t.Name(), token); value != "" || !errors.Is(err, locker.ErrStaleToken) {
		t.Fatalf("a read with token %d after %d returned %q, %v", token, highest, value, err)
	}
}

func wantValue(t *testing.T, r resource, key string, token uint64, want string) {
	t.Helper()
	if got, err := r.read(key, token); got != want || err != nil {
		t.Fatalf("token %d finds %q, %v, want %q", token, got, err, want)
	}
}

func testOrder(t *testing.T, r resource) {
	var highest uint64
	for _, token := range edgeTokens() {
		err := r.write(t.Name(), token, fmt.Sprint(token))
		switch {
		case token > r.maxToken:
			if err == nil || errors.Is(err, locker.ErrStaleToken) {
				t.Errorf("token %d is out of range, but its write returned %v", token, err)
			}
		case err != nil:
			t.Fatalf("token %d is refused after %d: %v", token, highest, err)
		default:
			if highest > 0 {
				wantStale(t, r, highest, token)
			}
			highest = token
		}
		if r.write(t.Name(), 0, "none") == nil {
			t.Fatalf("token 0 has written after %d", highest)
		}
		wantValue(t, r, t.Name(), highest, fmt.Sprint(highest))
	}
}

func testReadRecordsItsToken(t *testing.T, r resource) {
	wantValue(t, r, t.Name(), 1000, "")
	wantStale(t, r, 999, 1000)
	for _, value := range []string{"first", "second"} {
		servertest.Must(t, r.write(t.Name(), 1000, value))
	}
	wantValue(t, r, t.Name(), 1001, "second")
	wantStale(t, r, 1000, 1001)
}

func testKeysAreIndependent(t *testing.T, r resource) {
	servertest.Must(t, r.write("one", 2, "high"))
	servertest.Must(t, r.write("other", 1, "low"))
	wantValue(t, r, "one", 2, "high")
	wantValue(t, r, "other", 1, "low")
}

// rounds is how often a case repeats its race.
const rounds = 20

// writeUnlessStale is for a writer that may lose its race.
func writeUnlessStale(t *testing.T, r resource, key string, token uint64, value string) {
	if err := r.write(key, token, value); err != nil && !errors.Is(err, locker.ErrStaleToken) {
		t.Error(err)
	}
}

func testRaceForANewKey(t *testing.T, r resource) {
	const highest = 4
	for round := range rounds {
		key := fmt.Sprint(t.Name(), round)
		var writers sync.WaitGroup
		for token := uint64(highest); token > 0; token-- {
			writers.Go(func() { writeUnlessStale(t, r, key, token, fmt.Sprint(token)) })
		}
		writers.Wait()
		wantValue(t, r, key, highest, fmt.Sprint(highest))
	}
}

// What the new holder has read must stay, whatever the former holder is in the middle of.
func testReadDuringOlderWrites(t *testing.T, r resource) {
	const writes = 4
	for former := uint64(1); former <= rounds; former++ {
		written := make(chan struct{}, writes)
		var writers sync.WaitGroup
		writers.Go(func() {
			for i := range writes {
				writeUnlessStale(t, r, t.Name(), former, fmt.Sprint(former, "/", i))
				written <- struct{}{}
			}
		})
		<-written
		seen, err := r.read(t.Name(), former+1)
		writers.Wait()
		servertest.Must(t, err)
		wantValue(t, r, t.Name(), former+1, seen)
	}
}

func testCrash(t *testing.T, r resource) {
	servertest.Must(t, r.write(t.Name(), 1, "kept"))
	wantValue(t, r, t.Name(), 2, "kept")
	servertest.Must(t, r.crash(t.Name()))
	servertest.Eventually(t, "the client has reconnected", func() bool { return r.write("ping", 1, "pong") == nil })
	wantStale(t, r, 1, 2)
	wantValue(t, r, t.Name(), 2, "kept")
}
