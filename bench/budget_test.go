package main

import (
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/locker/locker/internal/test/servertest"
)

func TestDefaultRunCoversBudget(t *testing.T) {
	var all []result
	for _, rtt := range []time.Duration{budgetRTT, 0} {
		results, err := redisSystem.measure(t.Context(), settings{rounds: 1, quick: true}, rtt, io.Discard)
		if errors.Is(err, servertest.ErrMissing) {
			servertest.Skip(t, "redis", err.Error())
		}
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, results...)
	}
	for _, target := range redisSystem.targets {
		if _, ok := target.value(redisSystem, all); !ok {
			t.Errorf("no result for %+v", target)
		}
	}
	for _, r := range all {
		if r.peer == ours && r.Error != "" {
			t.Errorf("%s: %s", r.heading(), r.Error)
		}
		if r.peer == ours && r.Figure == latency.name && r.median() < r.RTT.Seconds()*1000 {
			t.Errorf("%s: %s is less than the added round trip", r.heading(), r.text())
		}
	}
}

func TestDefaultRunCoversTables(t *testing.T) {
	var defaults settings
	var results []result
	for _, sys := range []system{tableSystem, durableTableSystem, mariaDBSystem, mysqlSystem} {
		for _, rtt := range []time.Duration{budgetRTT, 0} {
			for _, trial := range defaults.trials(sys, rtt) {
				for _, p := range trial.peers {
					results = append(results, result{
						system: sys.name, peer: p.name, RTT: rtt, Scenario: trial.scenario.name, Figure: trial.scenario.figures[0].name, Rounds: []value{1},
					})
				}
			}
		}
	}
	var out strings.Builder
	servertest.Must(t, printBudget(&out, results))
	for _, want := range []string{
		"postgres-table +2ms uncontended median time / upsert 1.00 at most 1.15",
		"postgres-table +2ms unique-keys throughput / upsert 1.00 at least 3",
		"postgres-table-fsync +2ms unique-keys throughput / upsert 1.00 at least 3",
		"postgres-table-fsync loopback unique-keys throughput / upsert 1.00 at least 1.5",
		"mariadb +2ms uncontended median time / upsert 1.00 at most 1.15",
		"mariadb +2ms unique-keys throughput / upsert 1.00 at least 2.5",
		"mysql +2ms unique-keys throughput / upsert 1.00 at least 1.5",
	} {
		if !strings.Contains(strings.Join(strings.Fields(out.String()), " "), want) {
			t.Errorf("no target %q in:%s", want, &out)
		}
	}
	if !slices.ContainsFunc(results, func(r result) bool {
		return r.system == mariaDBSystem.name && r.peer == mariaDBSystem.reference && r.Scenario == recurringKeys.name
	}) {
		t.Error("MariaDB is not compared with its bare SQL on keys that recur")
	}
}

func TestBudgetVerdict(t *testing.T) {
	for _, tc := range []struct {
		scenario  scenario
		figure    figure
		we, they  value
		err, want string
	}{
		{uncontended, latency, 4.2, 4, "", "1.05 at most 1.1 met"},
		{uncontended, latency, 5, 4, "", "1.25 at most 1.1 MISSED"},
		{uniqueKeys, throughput, 60, 100, "", "0.60 at least 0.9 MISSED"},
		{uniqueKeys, throughput, 200, 100, "", "2.00 at least 0.9 met"},
		{uniqueKeys, throughput, 200, 100, "timeout", "NaN at least 0.9 MISSED"},
		{roundTrips, handoffTrips, 2.2, 9, "", "2.20 at most 2 met"},
		{roundTrips, handoffTrips, 3, 9, "", "3.00 at most 2 MISSED"},
	} {
		rtt := max(budgetRTT, tc.scenario.ownRTT)
		we := result{system: redisSystem.name, RTT: rtt, Scenario: tc.scenario.name, Figure: tc.figure.name}
		they := we
		we.peer, we.Rounds, we.Error = ours, []value{tc.we}, tc.err
		they.peer, they.Rounds = redisSystem.reference, []value{tc.they}
		var out strings.Builder
		if err := printBudget(&out, []result{we, they}); err != nil {
			t.Fatal(err)
		}
		if got := strings.Join(strings.Fields(out.String()), " "); !strings.HasSuffix(got, tc.want) {
			t.Errorf("got %q, want suffix %q", got, tc.want)
		}
	}
}
