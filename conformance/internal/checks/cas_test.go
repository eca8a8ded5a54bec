package checks

import (
	"context"
	"errors"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance/internal/castest"
	"github.com/locker/locker/internal/test/servertest"
)

// plantedBugs lists the bugs of the CAS backend, a check that must catch each, and its report.
var plantedBugs = []struct {
	bug         castest.Bug
	check, want string
}{
	{castest.CappedTTL, "long-leases", "two holders"},
	{castest.CappedExtend, "long-leases", "two holders"},
	{castest.OwnerByLabel, "identical-labels", "two holders"},
	{castest.BlindCreate, "interleaved-acquire", "Acquire of a new key"},
	{castest.BlindReuse, "interleaved-acquire", "Acquire of a released key"},
	{castest.BlindTakeover, "interleaved-acquire", "Acquire of an expired key"},
	{castest.BlindWaiter, "interleaved-acquire", "Acquire that waits"},
	{castest.StaleToken, "interleaved-acquire", "after token"},
	{castest.BlindExtend, "interleaved-extend", "Extend of a held lease"},
	{castest.ExtendChecksOnce, "interleaved-extend", "Extend of a held lease"},
	{castest.BlindRelease, "interleaved-release", "Release of a held lease"},
	{castest.ReleaseClearsExpired, "interleaved-release", "Release of an expired lease"},
	{castest.BlindResend, "interleaved-release", "a rival and a lost reply"},
	{castest.BlindCleanup, "interleaved-cleanup", "Clean-up of"},
	{castest.RepeatKeepsExpiry, "acquire-is-honored", "a lost reply"},
	{castest.StartAtWrite, "acquire-is-honored", "two holders"},
	{castest.ExtendAssumesWritten, "extend-is-honored", "a lost request"},
}

func casHarness(t *testing.T, bug castest.Bug) Harness {
	t.Helper()
	store := castest.NewStore()
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	served := make(chan error)
	go func() { served <- store.Serve(listener) }()
	t.Cleanup(func() {
		_ = listener.Close()
		if err := <-served; !errors.Is(err, net.ErrClosed) {
			t.Error(err)
		}
	})
	return Harness{
		TTL:    2 * time.Second,
		AtOnce: 8,
		Open: func(_ context.Context, net *Network) (locker.Locker, error) {
			return castest.New(listener.Addr().String(), bug, net.Dial), nil
		},
		Expire: func(_ context.Context, lease locker.Lease) error {
			store.Expire(lease.Key)
			return nil
		},
		Artifacts: t.TempDir(),
	}
}

func TestPlantedBugsAreCaught(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	for _, planted := range plantedBugs {
		t.Run(string(planted.bug), func(t *testing.T) {
			t.Parallel()
			s := newTestSuite(t, casHarness(t, planted.bug))
			s.runChecks(t.Context(), checksNamed(t, planted.check), func(r Result) {
				if !r.Class.Safety() || !strings.Contains(r.Seen, planted.want) {
					t.Errorf("want a safety violation that mentions %q", planted.want)
				}
				t.Log(r)
			})
		})
	}
}

func TestSafeCASBackendPasses(t *testing.T) {
	servertest.Long(t)
	Run(servertest.Variant(t, servertest.Essentials), casHarness(t, castest.Safe))
}
