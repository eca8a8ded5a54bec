package main

import (
	"cmp"
	"fmt"
	"io"
	"math"
	"slices"
	"text/tabwriter"
	"time"
)

// budgetRTT is the added round-trip time at which the budget applies.
const budgetRTT = 2 * time.Millisecond

// A target bounds one figure of this library.
type target struct {
	rtt      time.Duration
	scenario string
	figure   figure
	ratio    bool    // the limit applies to the ratio to the server's reference peer
	peer     string  // stands in for the reference peer, if it is set
	limit    float64 // an upper bound if less is better, otherwise a lower bound
}

func (t target) reference(sys system) string { return cmp.Or(t.peer, sys.reference) }

// budget returns the targets of a backend whose waiters are queued. Only the ratio on unique keys
// differs between them.
func budget(uniqueKeysRatio float64) []target {
	return append([]target{
		{rtt: budgetRTT, scenario: uncontended.name, figure: latency, ratio: true, limit: 1.1},
		{rtt: countingRTT, scenario: roundTrips.name, figure: lockTrips, limit: 2},
		{rtt: countingRTT, scenario: roundTrips.name, figure: handoffTrips, limit: 2},
		{rtt: budgetRTT, scenario: goroutines.name, figure: throughput, ratio: true, limit: 1},
		{rtt: budgetRTT, scenario: processes.name, figure: throughput, ratio: true, limit: 0.9},
		{rtt: budgetRTT, scenario: processes.name, figure: starved, limit: 0},
		{rtt: budgetRTT, scenario: uniqueKeys.name, figure: throughput, ratio: true, limit: uniqueKeysRatio},
		{scenario: uncontended.name, figure: latency, ratio: true, limit: 2},
		{scenario: memory.name, figure: heapPerLock, limit: 3000},
		{scenario: memory.name, figure: goroutinesPerLock, limit: 0},
	}, heldBudget...)
}

// On Redis and etcd, a busy key changes hands in one round trip.
var (
	redisHandoffBudget = []target{
		{rtt: budgetRTT, scenario: processes.name, figure: throughput, ratio: true, peer: "redislock", limit: 1.15},
		{rtt: budgetRTT, scenario: processes.name, figure: longWait, ratio: true, peer: "redislock", limit: 0.2},
	}
	etcdHandoffBudget = []target{
		{rtt: budgetRTT, scenario: processes.name, figure: throughput, ratio: true, limit: 2.2},
	}
)

// heldBudget is for a client that holds many locks.
var heldBudget = []target{
	{scenario: "stall", figure: locksLost, limit: 0},
	{scenario: "stall", figure: peakMemory, limit: 4000},
	{scenario: "stall", figure: rateAfter, limit: 1.2},
	{scenario: "stall-10x", figure: locksLost, limit: 0},
	{scenario: "stall-10x", figure: peakMemory, limit: 4000},
	{scenario: "stall-10x", figure: rateAfter, limit: 1.2},
	{scenario: overload.name, figure: capacityUsed, limit: 0.7},
	{scenario: "uneven", figure: locksLost, limit: 0},
	{scenario: "uneven-5x", figure: locksLost, limit: 0},
	{scenario: "uneven-2s", figure: locksLost, limit: 0},
	{scenario: "busy", figure: locksLost, limit: 0},
}

// tableBudget is for table locks on PostgreSQL, whose waiters poll. It has no targets for a contended key.
var tableBudget = []target{
	{rtt: budgetRTT, scenario: uncontended.name, figure: latency, ratio: true, limit: 1.15},
	{rtt: countingRTT, scenario: roundTrips.name, figure: lockTrips, limit: 2},
}

// groupBudget is for the same locks when their calls share statements.
var groupBudget = []target{
	{rtt: budgetRTT, scenario: uniqueKeys.name, figure: throughput, ratio: true, limit: 3},
	{scenario: uniqueKeys.name, figure: throughput, ratio: true, limit: 1.5},
}

// On MariaDB, a lock takes two statements, like the peer's. On MySQL it takes three.
var (
	mariaDBBudget = []target{
		{rtt: budgetRTT, scenario: uncontended.name, figure: latency, ratio: true, limit: 1.15},
		{rtt: budgetRTT, scenario: uniqueKeys.name, figure: throughput, ratio: true, limit: 2.5},
	}
	mysqlBudget = []target{
		{rtt: budgetRTT, scenario: uniqueKeys.name, figure: throughput, ratio: true, limit: 1.5},
	}
)

// value returns the bounded figure, or NaN if the run failed. It reports whether there was a run.
func (t target) value(sys system, results []result) (float64, bool) {
	find := func(peer string) int {
		return slices.IndexFunc(results, func(r result) bool {
			return r.system == sys.name && r.peer == peer &&
				r.RTT == t.rtt && r.Scenario == t.scenario && r.Figure == t.figure.name
		})
	}
	we, they := find(ours), find(t.reference(sys))
	switch {
	case we < 0 || t.ratio && they < 0:
		return 0, false
	case results[we].Error != "":
		return math.NaN(), true
	case t.ratio:
		return percentile(results[we].over(results[they]), 50), true
	}
	return results[we].median(), true
}

func (t target) metBy(v float64) bool {
	if t.scenario == roundTrips.name || t.figure == goroutinesPerLock {
		v = math.Round(v) // these estimate whole numbers and include some overhead
	}
	if t.figure.lessIsMore {
		return v <= t.limit
	}
	return v >= t.limit
}

// printBudget prints a line for each target that the results cover.
func printBudget(out io.Writer, results []result) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	heading := "\nBudget\n"
	for _, sys := range systems {
		for _, t := range sys.targets {
			v, ok := t.value(sys, results)
			if !ok {
				continue
			}
			name, bound, verdict := t.figure.name, "at least", "MISSED"
			if t.ratio {
				name += " / " + t.reference(sys)
			}
			if t.figure.lessIsMore {
				bound = "at most"
			}
			if t.metBy(v) {
				verdict = "met"
			}
			fmt.Fprintf(w, "%s  %s\t%s\t%s\t%s\t%.2f\t%s %v\t%s\n",
				heading, sys.name, networkName(t.rtt), t.scenario, name, v, bound, t.limit, verdict)
			heading = ""
		}
	}
	return w.Flush()
}
