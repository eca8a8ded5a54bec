package compat

import (
	"regexp"
	"slices"
)

// A tradeoff is a measure in which the working tree may be worse than a release.
type tradeoff struct {
	release   *release
	workloads string // a regular expression
	measure   measure
	reason    string
}

// tradeoffs lists those that a workload measures. The others are in tradeoffs.md.
var tradeoffs = []tradeoff{
	{
		release3, `^permits/wrapped/free=0/`, requests,
		"a wrapper may change keys, so every slot is tried before a refusal; 6cd1220 refused free permits",
	},
	{
		release3, `^permits/.*/free=0/.*wait=`, requests,
		"a wait polls once more before it ends; 6cd1220 refused a key that had been free since its last poll",
	},
	{
		release3, `^alone/(polling|wrapped)/.*no-heartbeat`, requests,
		"only the server knows whether a lock without renewals is still held; 6cd1220 waited for a broken one",
	},
	{
		release3, `^job/polling/`, requests,
		"a job's record includes its history, and takes more chunks",
	},
	{
		release3, `^rival/polling/2x1s,try/.*wait=11s`, requests,
		"the rival polls until its notice is read; 6cd1220 yielded sooner by refusing its own tries of a free key",
	},
	{
		release3, `^rival/distant/1x10ms,rest=30ms/`, successes,
		"a holder with gaps pauses only once it has read a notice; 6cd1220 always paused, and failed its own short waits",
	},
	{
		release4, `^alone/(polling|wrapped)/.*try,permits`, throughput,
		"goroutines that cut each other's pauses short make several; aa30b7e made none, and shut other processes out",
	},
	{
		release4, `^outage/redis/long/first$`, waitingTime,
		"the first calls wait a second for a restart; aa30b7e failed every call in a brief refusal",
	},
	{
		release4, `^outage/etcd/long/last$`, successes, lateCalls,
	},
	{
		release5, `^outage/(redis|etcd)/long/last$`, successes, lateCalls,
	},
	{release3, behindDeadlines, successes, keptDeadlines},
	{release5, behindDeadlines, successes, keptDeadlines},
	{release3, singleTries, successes, unaskedPauses},
	{release5, singleTries, successes, unaskedPauses},
	{release3, rareTries, requests, notices},
	{release4, rareTries, requests, notices},
}

const (
	behindDeadlines = `^rival/handler/3x50ms,timeout=250ms,punctual/`
	keptDeadlines   = "no pause outlasts a deadline of the holder's calls, so a try finds the key free less often; " +
		"whole pauses made those calls late even if their process was alone"

	singleTries   = `^rival/handler/.*canceled.*/single$`
	unaskedPauses = "a single try leaves no trace, so the holder cannot tell that it is not alone; " +
		"whole pauses cost a lone process calls in every turn"

	rareTries = `^rival/handler/.*/rare$`
	notices   = "a process that keeps being refused posts a notice, which for rare tries is one at almost every try"
)

const lateCalls = "a call that begins late in a long outage fails at once, even if the server is about to return; " +
	"a caller that waited could not go on without its lock"

func isTradeoff(r *release, name string, m measure) bool {
	return slices.ContainsFunc(tradeoffs, func(t tradeoff) bool {
		return t.release == r && t.measure == m && regexp.MustCompile(t.workloads).MatchString(name)
	})
}
