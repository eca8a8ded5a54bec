package checks

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

// queueBug is a bug that can be planted in a queueLocker or its server.
type queueBug string

const (
	correctQueue        queueBug = "correct"
	acceptsAnyTTL       queueBug = "accepts-any-ttl"       // although the server lowers it to maxSession
	triesStayQueued     queueBug = "tries-stay-queued"     // if the removal fails, and return a plain ErrHeld
	forgetsWithdrawals  queueBug = "forgets-withdrawals"   // of requests whose Acquire failed
	tokensCountRequests queueBug = "tokens-count-requests" // and start again after a wipe
	tokensCountPerKey   queueBug = "tokens-count-per-key"  // and start again when the server forgets the key
)

// plantedQueueBugs lists the bugs, a check that must catch each, and its report.
var plantedQueueBugs = []struct {
	bug   queueBug
	check string
	soak  time.Duration
	class Class
	want  string
}{
	{acceptsAnyTTL, "long-leases", maxSession + 5*time.Second, Exclusion, "while the partitioned holder's lease was valid"},
	{triesStayQueued, "errors-are-not-answers", 0, Liveness, "the key stays unavailable"},
	{forgetsWithdrawals, "errors-are-not-answers", 0, Liveness, "the key stays unavailable"},
	{forgetsWithdrawals, "refused-wait", 0, Liveness, "is still held"},
	{tokensCountRequests, "restart-without-data", 0, Fencing, "declares that tokens survive a crash"},
	{tokensCountPerKey, "long-leases", 2 * keyRetention, Fencing, "token 1 after token 1"},
}

func queueHarness(t *testing.T, bug queueBug) Harness {
	t.Helper()
	server := newQueueServer(bug)
	return Harness{
		TTL: 4 * time.Second, // ZooKeeper's shortest session
		Open: func(_ context.Context, net *Network) (locker.Locker, error) {
			return newQueueLocker(server, net), nil
		},
		Expire: server.expire,
		EndWait: func(ctx context.Context, waiting locker.Request) error {
			return server.expire(ctx, locker.Lease{Key: waiting.Key, ID: waiting.ID})
		},
		Server:    Server{Wipe: server.wipe},
		Artifacts: t.TempDir(),
	}
}

func TestPlantedQueueBugsAreCaught(t *testing.T) {
	servertest.Long(t)
	for _, planted := range plantedQueueBugs {
		t.Run(string(planted.bug)+"/"+planted.check, func(t *testing.T) {
			onFakeClock(t, func(t *testing.T) {
				h := queueHarness(t, planted.bug)
				h.Soak = planted.soak
				newTestSuite(t, h).runChecks(t.Context(), checksNamed(t, planted.check), func(r Result) {
					saw(t, r, Failed, "["+planted.class.String()+"]", planted.want)
					t.Log(r)
				})
			})
		})
	}
}

func TestCorrectQueuePasses(t *testing.T) {
	servertest.Long(t)
	const needsRealClock = "suspend" // a fake clock has no monotonic reading
	run := func(t *testing.T, h Harness, checks []check) {
		newTestSuite(t, h).runChecks(t.Context(), checks, func(r Result) {
			if r.Outcome == Failed {
				t.Error(r)
			}
		})
	}
	onFakeClock(t, func(t *testing.T) {
		h := queueHarness(t, correctQueue)
		h.Soak = 2 * keyRetention
		run(t, h, slices.DeleteFunc(allChecks(), func(c check) bool { return c.name == needsRealClock }))
	})
	run(t, queueHarness(t, correctQueue), checksNamed(t, needsRealClock))
}

func TestSuiteFindsTheLongestTTL(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		if s := newTestSuite(t, queueHarness(t, correctQueue)); s.long != maxSession || s.allowed(time.Hour) != maxSession {
			t.Errorf("long leases have a TTL of %v and the longest is %v, want %v", s.long, s.longest, maxSession)
		}
		h := queueHarness(t, correctQueue)
		h.TTL = 10 * time.Second
		if _, err := newSuite(t.Context(), h); err == nil || !strings.Contains(err.Error(), "with a TTL of 50s") {
			t.Errorf("got %v, want an error with the least TTL that the suite needs", err)
		}
	})
}

// In a queue, a try refuses other requests for a moment. The histories are random, so there are several.
func TestQueuedTriesAreLinearizable(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		h := queueHarness(t, correctQueue)
		h.TTL = 500 * time.Millisecond
		for range 5 {
			saw(t, newTestSuite(t, h).once(t.Context(), checksNamed(t, "readers-linearizable")[0]), Passed)
		}
	})
}

func TestSlowWriterIsNotTakenForAQueuedOne(t *testing.T) {
	slowToQueue := faultyLocker{server: always(func(f *faulty) {
		f.opaque = true
		f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
			if !req.NoWait && !req.Shared {
				time.Sleep(200 * time.Millisecond)
			}
			return f.Locker.Acquire(ctx, req)
		}
	})}
	onFakeClock(t, func(t *testing.T) {
		s := newTestSuite(t, slowToQueue.harness(t))
		saw(t, s.once(t.Context(), checksNamed(t, "readers-waiting-writer")[0]), Passed)
	})
}
