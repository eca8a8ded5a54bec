package checks

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/internal/test/servertest"
)

// storeBug is a bug that can be planted in a kvStore or its server.
type storeBug string

// These variants are correct.
const (
	correctStore  storeBug = "correct"
	sendsPings    storeBug = "sends-pings" // keepalives that get no reply
	slowWrites    storeBug = "slow-writes"
	twoRoundTrips storeBug = "two-round-trips" // for each Get and Put
	driftMargin   storeBug = "drift-margin"    // keeps a lease for longer than its TTL
	roundsWritten storeBug = "rounds-written"  // up to a whole second
)

const (
	losesWrites   storeBug = "loses-writes" // in a crash
	losesUpdates  storeBug = "loses-updates"
	losesRenewals storeBug = "loses-renewals"

	nowAfterReply    storeBug = "now-after-reply"
	nowBeforeRequest storeBug = "now-before-request"
	writtenByClient  storeBug = "written-by-client"

	globalRevisions storeBug = "global-revisions" // start again after a wipe
	countedVersions storeBug = "counted-versions" // for each key
	comparesContent storeBug = "compares-content" // which a renewal does not change

	escapesSpaces  storeBug = "escapes-spaces" // but not the escape character
	replacesColons storeBug = "replaces-colons"
	cleansPaths    storeBug = "cleans-paths"

	truncatesIDs   storeBug = "truncates-ids"
	splitsLabels   storeBug = "splits-labels"
	wholeSecondTTL storeBug = "whole-second-ttl"
	expiresRecords storeBug = "expires-records" // after recordLifetime

	cachesReads           storeBug = "caches-reads"
	reusesAbandoned       storeBug = "reuses-abandoned" // connections, whose next reply is an old one
	comparesThenWrites    storeBug = "compares-then-writes"
	retriesWrites         storeBug = "retries-writes"
	failedReadIsEmpty     storeBug = "failed-read-is-empty"
	failedReadIsAncient   storeBug = "failed-read-is-ancient" // empty, and from 1970
	failedListIsEmpty     storeBug = "failed-list-is-empty"
	failedWriteIsConflict storeBug = "failed-write-is-conflict"

	ignoresCancel     storeBug = "ignores-cancel" // but honors deadlines
	dialIgnoresCancel storeBug = "dial-ignores-cancel"

	unboundedPool storeBug = "unbounded-pool"
	waitsForever  storeBug = "waits-forever"
	staysBroken   storeBug = "stays-broken"
)

// recordLifetime is longer than a run without Soak watches a lease.
const recordLifetime = defaultTTL + 3*time.Second

// plantedStoreBugs lists the bugs, a check that must catch each, and its report.
var plantedStoreBugs = []struct {
	bug   storeBug
	check string
	class Class // or a more severe one
	want  string
}{
	{losesWrites, "restart", Exclusion, "while another client's lease was valid"},
	{losesWrites, "durability", Exclusion, "lost a confirmed write"},
	{losesUpdates, "durability", Exclusion, "lost a confirmed"},
	{losesRenewals, "durability", Exclusion, "lost a confirmed renewal"},
	{nowAfterReply, "server-decides-expiry", Exclusion, "after the reply arrived"},
	{nowBeforeRequest, "server-decides-expiry", Exclusion, "before the request was sent"},
	{writtenByClient, "server-starts-timer", Exclusion, "could reach the server"},
	{globalRevisions, "restart-without-data", Exclusion, "do its versions repeat?"},
	{countedVersions, "restart-without-data", Exclusion, "do its versions repeat?"},
	{failedReadIsAncient, "restart-without-data", Fencing, "tokens survive a crash"},
	{comparesContent, "interleaved-takeover", Exclusion, "two holders"},
	{escapesSpaces, "keys-are-independent", Liveness, "shares its name"},
	{replacesColons, "keys-are-independent", Liveness, "shares its name"},
	{cleansPaths, "keys-are-independent", Liveness, "shares its name"},
	{truncatesIDs, "similar-ids", Liveness, "with the ID"},
	{splitsLabels, "exclusive", Hygiene, "the holder's label"},
	{wholeSecondTTL, "ttl-per-call", Exclusion, "before its TTL"},
	{expiresRecords, "long-leases", Exclusion, "two holders"},
	{cachesReads, "exclusive", Liveness, "should be free"},
	{comparesThenWrites, "interleaved-acquire", Exclusion, "two holders"},
	{retriesWrites, "errors-are-not-answers", Hygiene, "Release of a held lease returned"},
	{failedReadIsEmpty, "errors-are-not-answers", Hygiene, "returned"},
	{failedListIsEmpty, "errors-are-not-answers", Hygiene, "List of a held key"},
	{failedWriteIsConflict, "errors-are-not-answers", Hygiene, "Release of a held lease returned"},
	{reusesAbandoned, "errors-are-not-answers", 0, ""},
	{ignoresCancel, "errors-are-not-answers", Liveness, "did not return"},
	{ignoresCancel, "cancel-blocked", Liveness, "did not return"},
	{dialIgnoresCancel, "cancel-blocked", Liveness, "did not return"},
	{unboundedPool, "load-stall", Hygiene, "connections, want at most 32"},
	{unboundedPool, "load-timeouts", Hygiene, "connections, want at most 32"},
	{waitsForever, "load-silent-connections", Liveness, "calls still fail"},
	{staysBroken, "routine-closed-connections", Liveness, "although the server is healthy"},
	{staysBroken, "routine-forgotten-connections", Liveness, "although the server is healthy"},
	{staysBroken, "routine-reset-request", Liveness, "although the server is healthy"},
}

func kvHarness(t *testing.T, bug storeBug) Harness {
	t.Helper()
	server := startKV(t, bug)
	return Harness{
		TTL:    2 * time.Second,
		AtOnce: 8,
		Open: func(ctx context.Context, net *Network) (locker.Locker, error) {
			return casbackend.New(ctx, newKVStore(server, net), casbackend.Options{Fencing: locker.FencingCrash})
		},
		Server:    Server{Crash: server.crash, Restart: server.crash, Wipe: server.wipe},
		Artifacts: t.TempDir(),
	}
}

func TestPlantedStoreBugsAreCaught(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	for _, planted := range plantedStoreBugs {
		t.Run(string(planted.bug)+"/"+planted.check, func(t *testing.T) {
			t.Parallel()
			h := kvHarness(t, planted.bug)
			h.StrictLoad, h.StrictRoutine, h.Soak = true, true, recordLifetime+2*time.Second
			if planted.bug == comparesContent {
				h.TTL = 4 * time.Second // the renewal must start in the last eighth of the TTL
			}
			if planted.check == "durability" {
				h.TTL = 6 * time.Second // a stall of half the TTL would end the check before the crash
			}
			s := newTestSuite(t, h)
			s.late = func(time.Time) time.Duration { return 0 } // one failure is enough
			s.runChecks(t.Context(), checksNamed(t, planted.check), func(r Result) {
				if r.Outcome != Failed || r.Class < planted.class || !strings.Contains(r.Seen, planted.want) {
					t.Errorf("want a %v failure that mentions %q", planted.class, planted.want)
				}
				t.Log(r)
			})
		})
	}
}

func TestLostRenewalIsCaughtWithoutInspector(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	h := kvHarness(t, losesRenewals)
	open := h.Open
	h.Open = func(ctx context.Context, net *Network) (locker.Locker, error) {
		l, err := open(ctx, net)
		return struct{ locker.Locker }{l}, err
	}
	s := newTestSuite(t, h)
	s.caps.EarlyFree = locker.EarlyFreeFailover
	saw(t, s.run(t.Context(), checksNamed(t, "durability")[0]), Failed, "[exclusion]", "the server lost a confirmed")
}

func TestCorrectStorePasses(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	h := kvHarness(t, correctStore)
	h.StrictLoad = true
	Run(t, h)
}

// watchingStore is a correct Store that is a casbackend.Watcher and has no connections.
type watchingStore struct {
	server *kvServer
	passes func() bool // whether a notification gets through
}

func (s watchingStore) Get(ctx context.Context, key string) (casbackend.Entry, error) {
	return s.server.apply(ctx, kvRequest{Op: "get", Key: key}).Entry, nil
}

func (s watchingStore) Put(ctx context.Context, key string, old casbackend.Version, rec casbackend.Record) (casbackend.Version, error) {
	reply := s.server.apply(ctx, kvRequest{Op: "put", Key: key, Old: old, Record: rec})
	if reply.Conflict {
		return "", casbackend.ErrConflict
	}
	return reply.Entry.Version, nil
}

func (s watchingStore) Watch(ctx context.Context, key string, seen casbackend.Version) error {
	if !s.server.watch(ctx, key, seen) || !s.passes() {
		<-ctx.Done()
	}
	return ctx.Err()
}

func watcherHarness() Harness {
	server := newKV(correctStore)
	return Harness{TTL: 2 * time.Second, Open: func(ctx context.Context, net *Network) (locker.Locker, error) {
		b, err := casbackend.New(ctx, watchingStore{server, net.Gate("notify")}, casbackend.Options{})
		return net.Wrap(b), err
	}}
}

// Each of these correct backends has something that the checks could mistake for a bug.
func TestUnusualStoresPass(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	for name, c := range map[string]struct {
		harness Harness
		checks  []string
	}{
		"pings":       {kvHarness(t, sendsPings), []string{"late-release", "late-extend", "late-acquire", "quiet-after-release"}},
		"round-trips": {kvHarness(t, twoRoundTrips), []string{"server-starts-timer", "server-decides-expiry"}},
		"margin":      {kvHarness(t, driftMargin), []string{"server-decides-expiry"}},
		"rounding":    {kvHarness(t, roundsWritten), []string{"server-decides-expiry"}},
		"slow":        {kvHarness(t, slowWrites), []string{"tokens-increase", "one-release-frees"}},
		"watcher":     {watcherHarness(), []string{"dead-waiter", "dead-waiters", "lost-wakeup", "wakeups-return", "vanished-holder"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			newTestSuite(t, c.harness).runChecks(t.Context(), checksNamed(t, c.checks...), func(r Result) {
				if !passedIfInTime(r) {
					t.Error(r)
				}
			})
		})
	}
}
