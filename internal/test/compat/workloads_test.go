package compat

import (
	"encoding/json"
	"flag"
	"maps"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/locker/locker/internal/servertest"
	"github.com/locker/locker/internal/test/compat/workload"
)

var workloads = flag.String("workloads", "", "limits TestWorkloads to names that match, such as rival/polling")

// TestWorkloads runs the same workloads on the [baselines] and on the working tree. The working
// tree must not be clearly worse than any, except as listed in [tradeoffs].
func TestWorkloads(t *testing.T) {
	servertest.Long(t)
	watchSources(t)
	compared := baselines(release3)
	programs := []string{build(t, repoRoot, "./internal/test/compat/workload/cmd")}
	for _, r := range compared {
		programs = append(programs, r.buildWith(t, "workload"))
	}
	results := make([]map[string]workload.Counts, len(programs))
	var runs sync.WaitGroup
	for i, program := range programs {
		runs.Go(func() { t.Run("count", func(t *testing.T) { results[i] = runWorkloads(t, program) }) })
	}
	runs.Wait()
	current, released := results[0], results[1:]
	if t.Failed() || len(current) == 0 {
		t.Fatal("the workloads did not run")
	}

	for _, name := range slices.Sorted(maps.Keys(current)) {
		for i, r := range compared {
			before, now := released[i][name], current[name]
			if testing.Verbose() {
				t.Logf("%s: %s %v, now %v", name, r, before, now)
			}
			for _, m := range regressions(name, before, now) {
				if !isTradeoff(r, name, m) {
					t.Errorf("%s: worse in %s\n%s: %+v\ncurrent: %+v", name, m, r, before, now)
				}
			}
		}
	}
}

func runWorkloads(t *testing.T, program string) (counts map[string]workload.Counts) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "counts.json")
	cmd := exec.CommandContext(t.Context(), program, "-o", file, "-test.run", "/"+*workloads, "-test.timeout", "5m")
	cmd.Env = append(os.Environ(), "GOMAXPROCS=1", "GOGC=800") // both make the fake clock faster
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	text, err := os.ReadFile(file)
	must(t, err)
	must(t, json.Unmarshal(text, &counts))
	return counts
}

// A measure is something that users count.
type measure string

const (
	successes    measure = "the share of calls that succeed"
	throughput   measure = "the number of calls that succeed"
	errorClasses measure = "the classes of errors"
	requests     measure = "requests per call"
	logLines     measure = "lines logged"
	keysLeft     measure = "the keys left locked"
	waitingTime  measure = "the time that a call takes"
)

// regressions returns the measures in which a workload has become clearly worse.
func regressions(name string, before, now workload.Counts) (worse []measure) {
	add := func(m measure, isWorse bool) {
		if isWorse {
			worse = append(worse, m)
		}
	}
	succeeded, succeeds := before.Outcomes[workload.Succeeded], now.Outcomes[workload.Succeeded]
	requestRatio := perCall(now.Requests, now) / perCall(before.Requests, before)
	leftToChance := strings.HasPrefix(name, "rival/") // by the jitter of polls
	if leftToChance {
		add(successes, isClearlyRarer(before, now, workload.Succeeded))
		add(requests, requestRatio > 2)
	} else {
		add(successes, perCall(succeeds, now) < perCall(succeeded, before)-0.003)
		add(throughput, float64(succeeds) < 0.9*float64(succeeded))
		add(requests, requestRatio > allowedRequests(before, now))
	}
	for outcome := range now.Outcomes {
		isAnswer := outcome == workload.Succeeded || outcome == workload.Held
		add(errorClasses, !isAnswer && isClearlyRarer(now, before, outcome))
	}
	add(keysLeft, now.KeysLeft > before.KeysLeft)
	add(logLines, now.Lines > before.Lines)
	return worse
}

// allowedRequests returns by what factor the requests may grow. A release that fails every call, or leaves
// keys locked, saves requests that are worth making.
func allowedRequests(before, now workload.Counts) float64 {
	failedAll := before.Outcomes[workload.Succeeded] == 0 && now.Outcomes[workload.Succeeded] > 0
	if failedAll || now.KeysLeft < before.KeysLeft {
		return 1.5
	}
	return 1.25
}

func perCall(n int, c workload.Counts) float64 { return float64(n) / float64(c.Calls) }

// isClearlyRarer reports whether the outcome's share of the calls is lower in b than in a, by more
// than chance explains.
func isClearlyRarer(a, b workload.Counts, outcome workload.Outcome) bool {
	pooled := float64(a.Outcomes[outcome]+b.Outcomes[outcome]) / float64(a.Calls+b.Calls)
	standardError := math.Sqrt(pooled * (1 - pooled) * (1/float64(a.Calls) + 1/float64(b.Calls)))
	return perCall(a.Outcomes[outcome], a)-perCall(b.Outcomes[outcome], b) > 4.5*standardError
}
