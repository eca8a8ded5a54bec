//go:build unix

package main

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/locker/locker"
)

// lock returns the events of a lock that was requested at call and relied on between from and to.
func lock(worker int, token uint64, call, from, to time.Duration) []event {
	return []event{
		{Kind: kindAcquired, Worker: worker, Life: 1, Lock: int(token), Key: "k", Token: token, Call: call, At: from, Until: from + 100},
		{Kind: kindBelieved, Worker: worker, Life: 1, Lock: int(token), Key: "k", Token: token, At: to, Until: from + 100},
	}
}

// use returns a read or write of the registers under a worker's lock.
func use(kind string, worker int, token uint64, at time.Duration, guarded int) event {
	return event{Kind: kind, Worker: worker, Life: 1, Lock: int(token), Key: "k", Token: token, At: at, Seen: versions{Guarded: guarded}}
}

// read is lock for a reader.
func read(worker int, token uint64, call, from, to time.Duration) []event {
	events := lock(worker, token, call, from, to)
	events[0].Shared, events[1].Shared = true, true
	return events
}

func fault(worker int, at time.Duration, text string) event {
	return event{Kind: kindFault, Worker: worker, At: at, Text: text}
}

func TestJudge(t *testing.T) {
	a, b := lock(1, 5, 10, 20, 60), lock(2, 6, 40, 50, 90) // overlap from 50 to 60
	sure := func(e event) event {
		e.Sure = true
		return e
	}
	expired := func(e event) event { // before its reply arrived
		e.Until = e.At - 1
		return e
	}
	const s = time.Second
	pg := locker.EarlyFreeDisconnect | locker.EarlyFreeRestart
	for name, c := range map[string]struct {
		early   locker.EarlyFree
		events  []event
		want    []string
		refused int // writes, by the guard
	}{
		"one after the other":               {events: append(lock(1, 5, 10, 20, 30), lock(2, 6, 15, 30, 40)...)},
		"told in another order":             {events: append(lock(2, 6, 15, 30, 40), lock(1, 5, 10, 20, 30)...)},
		"two at once":                       {events: []event{a[0], b[0], a[1], b[1]}, want: []string{"overlap"}},
		"two at once, the later ends first": {events: []event{a[0], b[0], b[1], a[1]}, want: []string{"overlap"}},
		"evicted by its reset link":         {early: pg, events: []event{a[0], fault(1, 30, "reset"), b[0], a[1], b[1]}},
		"the other's link was reset":        {early: pg, events: []event{a[0], fault(2, 30, "reset"), b[0], a[1], b[1]}, want: []string{"overlap"}},
		"a reset link evicts nobody":        {events: []event{a[0], fault(1, 30, "reset"), b[0], a[1], b[1]}, want: []string{"overlap"}},
		"reset before":                      {early: pg, events: []event{fault(1, -time.Second, "reset"), a[0], b[0], a[1], b[1]}, want: []string{"overlap"}},
		"evicted by a crash":                {early: pg, events: []event{fault(0, 15, "crash server 1"), a[0], b[0], a[1], b[1]}},
		"healed before":                     {early: pg, events: []event{fault(0, 5, "crash server 1"), {Kind: kindHeal, At: 8}, a[0], b[0], a[1], b[1]}, want: []string{"overlap"}},
		"granted after the restart": {early: pg, events: []event{
			fault(0, 5, "crash server 1"), fault(0, 8, endOf+"crash server 1"), a[0], b[0], a[1], b[1],
		}, want: []string{"overlap"}},
		"asked before the restart, granted after it": {early: pg, events: []event{
			fault(0, 2*s, "crash server 1"), fault(0, 5*s, endOf+"crash server 1"),
			{Kind: kindAcquired, Worker: 1, Life: 1, Lock: 5, Key: "k", Token: 5, Call: s, At: 7 * s, Until: 7*s + s/2},
			lock(2, 6, 7*s, 7*s+s/4, 8*s)[0],
			{Kind: kindBelieved, Worker: 1, Life: 1, Lock: 5, Key: "k", At: 7*s + s/2, Until: 7*s + s/2},
			lock(2, 6, 7*s, 7*s+s/4, 8*s)[1],
		}, want: []string{"overlap"}},
		"told late":                      {events: []event{a[0], {Kind: kindTold, Worker: 1, Life: 1, Lock: 5, At: 9 * s, Until: 2 * s}}, want: []string{"late"}},
		"told late, as it was stopped":   {events: []event{a[0], fault(1, s, "stop"), fault(1, 9*s, endOf+"stop"), {Kind: kindTold, Worker: 1, Life: 1, Lock: 5, At: 9*s + 1, Until: 2 * s}}},
		"told late, as nobody served it": {events: []event{a[0], {Kind: kindTold, Worker: 1, Life: 1, Lock: 5, At: 9 * s, Until: 2 * s, Slow: 7 * s}}},
		"a pause evicts nobody":          {early: pg, events: []event{a[0], fault(0, 30, "pause server 1"), b[0], a[1], b[1]}, want: []string{"overlap"}},
		"a follower stands still":        {early: locker.EarlyFreeFailover, events: []event{fault(0, 15, "pause server 1"), a[0], b[0], a[1], b[1]}, want: []string{"overlap"}},
		"the leader stands still":        {early: locker.EarlyFreeFailover, events: []event{fault(0, 15, leaderStops+"pause server 1"), a[0], b[0], a[1], b[1]}},
		"the leader has long gone on": {early: locker.EarlyFreeFailover, events: []event{
			fault(0, 15, leaderStops+"pause server 1"), fault(0, s, endOf+"pause server 1"),
			lock(1, 5, 3*s, 3*s+20, 0)[0], lock(2, 6, 3*s, 3*s+50, 0)[0], lock(1, 5, 3*s, 3*s+20, 3*s+60)[1], lock(2, 6, 3*s, 3*s+50, 3*s+90)[1],
		}, want: []string{"overlap"}},
		"two readers at once":               {events: append(read(1, 5, 10, 20, 60), read(2, 6, 40, 50, 90)...)},
		"a writer beside a reader":          {events: append(read(1, 5, 10, 20, 60), b...), want: []string{"overlap"}},
		"a reader beside a writer":          {events: append(read(2, 6, 40, 50, 90), a...), want: []string{"overlap"}},
		"readers' tokens out of order":      {events: append(read(1, 5, 10, 20, 30), read(2, 4, 35, 40, 50)...)},
		"readers' tokens long apart":        {events: append(read(1, 5, 10, 20, 30), read(2, 4, 99*s, 99*s, 99*s+1)...)},
		"readers with one token":            {events: append(read(1, 5, 10, 20, 30), read(2, 5, 35, 40, 50)...), want: []string{"token"}},
		"a writer below a reader":           {events: append(read(1, 5, 10, 20, 30), lock(2, 4, 35, 40, 50)...), want: []string{"token"}},
		"a reader below a writer":           {events: append(lock(1, 5, 10, 20, 30), read(2, 4, 35, 40, 50)...), want: []string{"token"}},
		"a reader below a writer long ago":  {events: append(lock(1, 5, 10, 20, 30), read(2, 4, 99*s, 99*s, 99*s+1)...), want: []string{"token"}},
		"the same token":                    {events: append(lock(1, 5, 10, 20, 30), lock(2, 5, 15, 30, 40)...), want: []string{"token"}},
		"a smaller token later":             {events: append(lock(1, 5, 10, 20, 30), lock(2, 4, 25, 30, 40)...), want: []string{"token"}},
		"a smaller token, but asked before": {events: append(lock(1, 5, 10, 20, 30), lock(2, 4, 15, 30, 40)...), want: []string{"token"}},
		"a late answer, evicted before it":  {early: pg, events: append(append(lock(1, 5, 10, 20, 30), fault(2, 18, "reset")), lock(2, 4, 15, 25, 40)...)},
		"a holder is refused": {refused: 1, events: []event{
			a[0], expired(lock(2, 6, 5, 25, 26)[0]), use(kindLook, 2, 6, 26, 0), use(kindWrite, 1, 5, 27, 0), sure(a[1]),
		}, want: []string{"guard"}},
		"a late write is refused": {refused: 1, events: []event{
			a[0], use(kindLook, 1, 5, 21, 0), lock(2, 6, 15, 70, 90)[0], use(kindLook, 2, 6, 71, 0),
			use(kindWrite, 1, 5, 72, 0), use(kindWrite, 2, 6, 73, 0), a[1], lock(2, 6, 15, 70, 90)[1],
		}},
		"a write over what was not seen": {events: []event{
			a[0], b[0], use(kindLook, 1, 5, 51, 0), use(kindLook, 2, 6, 52, 0), use(kindWrite, 2, 6, 53, 7),
		}, want: []string{"guard"}},
		"both sure, one overwritten": {events: []event{
			a[0], lock(2, 6, 15, 60, 90)[0], use(kindWrite, 1, 5, 51, 0), use(kindWrite, 2, 6, 53, 1), sure(a[1]), sure(lock(2, 6, 15, 60, 90)[1]),
		}, want: []string{"register"}},
		"one is not sure, and overwritten": {events: []event{
			a[0], lock(2, 6, 15, 60, 90)[0], use(kindWrite, 1, 5, 51, 0), use(kindWrite, 2, 6, 53, 1), a[1], sure(lock(2, 6, 15, 60, 90)[1]),
		}},
	} {
		j := newJudge(locker.Capabilities{EarlyFree: c.early}, time.Second, c.early == locker.EarlyFreeFailover, false)
		var got []string
		for _, e := range c.events {
			if _, v := j.hear(e); v != nil {
				got = append(got, v.Kind)
			}
		}
		if !slices.Equal(got, c.want) || j.refused != c.refused {
			t.Errorf("%s: %q, want %q; %d writes refused, want %d", name, got, c.want, j.refused, c.refused)
		}
	}
}

// A killed worker relies on its lock until it is killed, or until the deadline if that is earlier.
func TestJudgeKilled(t *testing.T) {
	for killed, want := range map[time.Duration]bool{20: false, 40: false, 70: true, 999: true} {
		j := newJudge(locker.Capabilities{}, time.Second, false, false)
		for _, e := range append(lock(1, 5, 10, 20, 0)[:1], lock(2, 6, 15, 50, 200)...) {
			if _, v := j.hear(e); v != nil {
				t.Fatal(v)
			}
		}
		if v := j.gone(1, 1, killed); (v != nil) != want {
			t.Errorf("killed at %v: %v", killed, v)
		}
	}
}

// Every worker and every key needs a grant within the bound.
func TestWaiting(t *testing.T) {
	const bound = 10 * time.Second
	heal, ready := event{Kind: kindHeal, At: 1}, func(worker int, at time.Duration) event {
		return event{Kind: kindReady, Worker: worker, At: at}
	}
	got := func(worker int, key string, at time.Duration) event {
		return event{Kind: kindAcquired, Worker: worker, Lock: worker, Key: key, Token: uint64(at), Call: at, At: at}
	}
	for name, c := range map[string]struct {
		events []event
		at     time.Duration
		who    string
		late   bool
	}{
		"nobody yet":              {[]event{heal, ready(1, 2), ready(2, 2)}, 3, "worker 1", false},
		"a worker is missing":     {[]event{heal, ready(1, 2), ready(2, 2), got(1, "a", 3), got(1, "b", 4)}, 5, "worker 2", false},
		"a key is missing":        {[]event{heal, ready(1, 2), ready(2, 2), got(1, "a", 3), got(2, "a", 4)}, 5, "b", false},
		"a key had only a reader": {[]event{heal, ready(1, 2), ready(2, 2), got(1, "a", 3), {Kind: kindAcquired, Worker: 2, Key: "b", Token: 4, Shared: true, At: 4}}, 5, "b", false},
		"nothing is missing":      {[]event{heal, ready(1, 2), ready(2, 2), got(1, "a", 3), got(2, "b", 4)}, 5, "", false},
		"that was before":         {[]event{ready(1, 0), ready(2, 0), got(1, "a", 1), {Kind: kindHeal, At: 2}, got(2, "b", 4)}, 5, "worker 1", false},
		"a key is late":           {[]event{heal, ready(1, 2), ready(2, 2), got(1, "a", 3), got(2, "a", 4)}, 2 * bound, "b", true},
		"it came too late":        {[]event{heal, ready(1, 2), ready(2, 2), got(1, "a", 3), got(2, "b", bound+3)}, bound + 4, "worker 2", true},
		"still beginning":         {[]event{heal, ready(1, 2), got(1, "a", 3), got(1, "b", 4)}, bound + 3*time.Second, "worker 2", false},
		"it has never begun":      {[]event{heal, ready(1, 2), got(1, "a", 3), got(1, "b", 4)}, bound + 2*startTimeout, "worker 2", true},
		"killed and not begun":    {[]event{ready(1, 0), ready(2, 0), {Kind: kindEnded, Worker: 2}, heal, got(1, "a", 3), got(1, "b", 4)}, bound + 3*time.Second, "worker 2", false},
		"it began late as well":   {[]event{heal, ready(1, 2), ready(2, 5*time.Second), got(1, "a", 3), got(2, "b", bound+4)}, bound + 5, "b", true},
	} {
		j := newJudge(locker.Capabilities{}, time.Second, false, false)
		for _, e := range c.events {
			_, _ = j.hear(e) // token violations do not matter here
		}
		if who, late, _ := j.waiting([]string{"a", "b"}, 2, bound, c.at); who != c.who || late != c.late {
			t.Errorf("%s: %s, want %s", name, fmt.Sprint(who, late), fmt.Sprint(c.who, c.late))
		}
	}
}
