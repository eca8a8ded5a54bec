package checks

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// must ties one MUST of a contract to a planted bug that breaks it and a check that catches the bug.
// Other tests run each such pair. A check that starts with "storetest/" is in that package, with
// its bug. If the suite cannot test a rule, bug is empty and check says why.
type must struct{ text, bug, check string }

var musts = map[string][]must{
	"locker.go": {
		{"Locker MUST be safe for concurrent use", "same client enters twice", "exclusive-same-client"},
		{"Start MUST be read before", "deadline from the reply", "conservative-deadline"},
		{"MUST exclude each other", "same client enters twice", "exclusive-same-client"},
		{"MUST expire after its own TTL", "a heartbeat that keeps neighbours alive", "shared-timer"},
		{"MUST NOT reach the server before the timer", "the timer is set after the grant", "abandoned-acquire"},
		{"MUST be granted a key together", "readers exclude each other", "readers-exclusion"},
		{"MUST exclude readers and be excluded", "readers have a key of their own", "readers-exclusion"},
		{"MUST exclude readers and be excluded", "a writer can downgrade", "readers-exclusion"},
		{"MUST NOT end another client's lease", "one reader's release frees all", "readers-release"},
		{"MUST NOT end another client's lease", "a read unlock drops the write lock", "readers-retries"},
		{"MUST NOT end another client's lease", "break revokes the first reader", "readers-break"},
		{"MUST keep writers out", "the last reader sets every expiry", "readers-expiry"},
		{"MUST keep writers out", "readers are not renewed", "readers-expiry"},
		{"MUST NOT keep it alive", "readers renew each other", "readers-expiry"},
		{"MUST NOT pass a waiting writer", "a session passes a waiting writer", "readers-waiting-writer"},
		{"MUST all be granted", "waiting readers enter one by one", "readers-queue"},
		{"MUST all be granted", "readers stay behind a writer that gave up", "readers-waiting-writer"},
		{"MUST exceed that of every earlier reader", "readers' tokens run ahead", "readers-tokens"},
		{"MUST be unique", "readers share a token", "readers-tokens"},
		{"MUST NOT end the lease", "the deadline of the call ends the hold", "acquire-ctx-is-not-the-hold"},
		{"MUST NOT end the lease", "a ctx that ends frees the neighbours", "neighbours-survive"},
		{"MUST NOT contain a password", "", "the suite does not know the password; the tests of each URL do"},
		{"MUST match the context's error", "hides a cancellation", "cancel-blocked"},
		{"MUST NOT have that method", "unwraps past a key prefix", "inspect"},
		{"Token MUST be greater", "the same token after an expiry", "tokens-increase"},
		{"Token MUST be greater", "token reset by a restart", "token-survives-crash"},
		{"Token MUST be greater", string(tokensCountRequests), "restart-without-data"},
		{"Token MUST be greater", string(tokensCountPerKey), "long-leases"},
		{"MUST NOT be granted or queued twice", "every try is a request of its own", "acquire-is-idempotent"},
		{"Release) MUST NOT be granted or queued", "a request that was over comes back", "acquire-is-idempotent"},
		{"MUST return an error or queue again", "a lost waiter waits forever", "waiter-loses-session"},
		{"MUST NOT be granted the lock through", "a lost waiter is granted", "waiter-loses-session"},
		{"MUST NOT revive a lease", "extend that re-creates a free key", "no-resurrection"},
		{"MUST NOT affect a successor's lease", "extend without owner check", "late-extend"},
		{"MUST NOT return a longer TTL", "extend echoes a TTL that cannot change", "ttl-per-call"},
		{"repeating it MUST return nil", "a repeated release answered as lost", "ambiguous-release"},
		{"MUST undo a queued request", "a wait cannot be withdrawn", "withdrawn-while-waiting"},
		{"MUST undo a queued request", "lock kept on a timed-out wait", "ambiguous-acquire"},
		{"MUST undo a queued request", string(forgetsWithdrawals), "errors-are-not-answers"},
		{"MUST retry a Release", "a heartbeat that keeps neighbours alive", "release-lost-in-blip"},
	},
	"optional.go": {
		{"MUST NOT match it otherwise", "every error is a refusal", "errors-are-not-answers"},
		{"MUST NOT match it otherwise", "every error is a refusal", "refused-wait"},
		{"MUST be false unless", "refuses for anyone", "refused-wait"},
		{"MUST NOT block or send", string(shardSendsRequests), "shard"},
		{"MUST return 0", string(batchesForAnyone), "extend-batch"},
		{"MUST NOT fail the others", string(batchFailsTogether), "extend-batch"},
		{"results MUST be correct", string(batchMergesKeys), "extend-batch"},
		{"MUST be false unless", "inspects in batches for anyone", "inspect"},
		{"MUST return, in the same order", "tokens in the server's order", "inspect"},
		{"MUST be false unless", string(transfersForAnyone), "transfer"},
		{"MUST have the same token", string(returnsAnotherToken), "transfer"},
		{"MUST be atomic", string(releasesThenAcquires), "transfer"},
		{"MUST be atomic", string(sharesTheLease), "transfer-once"},
		{"MUST change nothing", string(ignoresTheID), "transfer-once"},
		{"MUST change nothing", string(revivesALease), "transfer-expiry"},
		{"MUST NOT receive the lease", string(ignoresAWithdrawal), "transfer-faults"},
		{"MUST return the new lease", string(refusesARepeat), "transfer-faults"},
		{"MUST NOT receive the lease", string(withdrawsLocally), "disturbed-transfer"},
		{"MUST apply", string(repeatKeepsLabel), "disturbed-transfer"},
		{"MUST apply", string(repeatKeepsLost), "transfer-expiry"},
		{"MUST NOT shorten the lease", string(lateCopyShortens), "disturbed-transfer"},
		{"MUST NOT be granted again", string(forgetsTransferred), "transfer-late-acquire"},
		{"MUST NOT affect the new lease", string(releasesByToken), "transfer-faults"},
		{"MUST be atomic", string(readsThenWrites), "record-atomic"},
		{"MUST see every call", string(readsOwnCache), "record-fence"},
		{"MUST NOT expire", string(recordExpires), "record-and-lock"},
		{"MUST NOT affect or be affected", string(releaseDeletes), "record-and-lock"},
		{"MUST NOT affect or be affected", string(recordTakesLock), "record-and-lock"},
		{"MUST NOT create anything", "", "only a backend's own tests can see its tables and permissions"},
		{"MUST change nothing", string(writeRaisesFence), "record-fence"},
		{"ClaimRecord MUST wait or fail", "", "the suite has no SQL transactions"},
		{"ReadRecord MUST NOT wait", "", "the suite has no SQL transactions"},
	},
	"casbackend/store.go": {
		{"MUST have separate records", string(escapesSpaces), "keys-are-independent"},
		{"MUST be safe for concurrent use and return soon", string(ignoresCancel), "cancel-blocked"},
		{"MUST be safe for concurrent use and return soon", string(comparesThenWrites), "interleaved-acquire"},
		{"MUST see every Put", string(cachesReads), "exclusive"},
		{"MUST see every Put", string(losesWrites), "durability"},
		{"MUST return an error", string(failedReadIsEmpty), "errors-are-not-answers"},
		{"MUST NOT return ErrConflict", string(failedWriteIsConflict), "errors-are-not-answers"},
		{"MUST NOT expire it", string(expiresRecords), "long-leases"},
		{"MUST never have the same version", string(globalRevisions), "restart-without-data"},
		{"MUST never have the same version", string(countedVersions), "restart-without-data"},
		{"MUST come from the store's clock", string(nowAfterReply), "server-decides-expiry"},
		{"MUST come from the store's clock", string(writtenByClient), "server-starts-timer"},
		{"MUST NOT exceed a record's true age", "Written is too early", "storetest/coarse-clock"},
		{"MUST deliver the latest", "Stream reports only later writes", "storetest/stream"},
		{"MUST return the floor", "Get omits the floor", "storetest/floor"},
		{"MUST return ErrConflict instead", "a create ignores the floor", "storetest/floor"},
		{"it MUST delete", "Prune ignores the version", "storetest/prune"},
		{"MUST NOT write a record", "Renew revives a record", "storetest/renew"},
		{"MUST NOT move Written back", "Renew moves the time back", "storetest/renew"},
		{"MUST be empty for a record", "Renew reports every record", "storetest/renew"},
	},
}

func TestEveryMustHasAPlantedBug(t *testing.T) {
	t.Parallel()
	planted := plantedPairs(t)
	for file, rules := range musts {
		contract := regexp.MustCompile(`\s*\n\s*//\s*`).ReplaceAllString(readFile(t, "../../../"+file), " ")
		uncovered := contract
		for _, rule := range rules {
			if !strings.Contains(contract, rule.text) {
				t.Errorf("%s no longer says %q", file, rule.text)
			}
			if rule.bug != "" && !slices.Contains(planted[rule.check], rule.bug) {
				t.Errorf("%q: no test plants the bug %q for the check %s", rule.text, rule.bug, rule.check)
			}
			uncovered = strings.Replace(uncovered, rule.text, "", 1)
		}
		for _, rule := range regexp.MustCompile(`MUST[^.]*`).FindAllString(uncovered, -1) {
			t.Errorf("%s: add a planted bug and a check for %q to the table", file, rule)
		}
	}
}

// plantedPairs returns the bugs that each check is tested against.
func plantedPairs(t *testing.T) map[string][]string {
	t.Helper()
	bugs := make(map[string][]string)
	for _, broken := range slices.Concat(brokenLockers, brokenReaders) {
		for _, check := range broken.checks {
			bugs[check] = append(bugs[check], broken.name)
		}
	}
	for _, p := range plantedBugs {
		bugs[p.check] = append(bugs[p.check], string(p.bug))
	}
	for _, p := range plantedStoreBugs {
		bugs[p.check] = append(bugs[p.check], string(p.bug))
	}
	for _, p := range plantedQueueBugs {
		bugs[p.check] = append(bugs[p.check], string(p.bug))
	}
	for _, p := range plantedBatchBugs {
		bugs[p.check] = append(bugs[p.check], string(p.bug))
	}
	for _, p := range plantedRecordBugs {
		bugs[p.check] = append(bugs[p.check], string(p.bug))
	}
	for _, p := range plantedTransferBugs {
		bugs[p.check] = append(bugs[p.check], string(p.bug))
	}
	for _, p := range plantedRemoteBugs {
		bugs[p.check] = append(bugs[p.check], string(p.bug))
	}
	for _, p := range plantedAgingBugs {
		bugs[p.check] = append(bugs[p.check], string(p.bug))
	}
	for _, p := range plantedSessionBugs {
		bugs[p.check] = append(bugs[p.check], string(p.bug))
	}
	for _, p := range plantedVaultBugs {
		bugs[p.check] = append(bugs[p.check], string(p.bug))
	}
	source := readFile(t, "../../storetest/storetest_test.go")
	for _, row := range regexp.MustCompile(`(?s)"([a-z-]+)": +\{\s*"(.*?)",?\s*\}`).FindAllStringSubmatch(source, -1) {
		bugs["storetest/"+row[1]] = regexp.MustCompile(`",\s*"`).Split(row[2], -1)
	}
	return bugs
}

func readFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}
