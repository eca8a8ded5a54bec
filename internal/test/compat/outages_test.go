package compat

import (
	"crypto/rand"
	"net/url"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker/internal/servertest"
	"github.com/locker/locker/internal/test/compat/peer"
)

// longOutage outlasts every routine event.
const longOutage = 14 * time.Second

// outages are the situations in which TestOutages compares the versions.
var outages = map[string]func(*caller) experience{
	"refusal": func(c *caller) experience {
		c.relay.refuse(300 * time.Millisecond)
		return c.calls(3, peer.Request{})
	},
	"pause": func(c *caller) experience {
		c.relay.pause(4 * time.Second)
		return c.calls(5, peer.Request{})
	},
	"pause/handler": func(c *caller) experience {
		defer time.AfterFunc(time.Second, func() { c.relay.pause(6 * time.Second) }).Stop()
		return c.calls(1, peer.Request{Work: 1500 * time.Millisecond, Timeout: 3 * time.Second})
	},
	"long/first": func(c *caller) experience {
		c.relay.refuse(longOutage)
		return c.calls(1, peer.Request{})
	},
	"long/late": func(c *caller) experience {
		c.reachEndOfLongOutage(2 * time.Second)
		return c.calls(5, peer.Request{Timeout: 800 * time.Millisecond})
	},
	"long/last": func(c *caller) experience {
		c.reachEndOfLongOutage(700 * time.Millisecond)
		return c.calls(1, peer.Request{})
	},
}

// TestOutages measures how long callers wait for a failing server, and how many of their calls succeed,
// in the [baselines] and in the working tree. The working tree must not be clearly worse than
// any, except as listed in [tradeoffs].
func TestOutages(t *testing.T) {
	servertest.Long(t)
	watchSources(t)
	compared := baselines(release4)
	versions := []version{currentPeer(t)}
	for _, r := range compared {
		versions = append(versions, r.buildPeer(t))
	}

	// All processes connect before any outage begins, so that their start delays no call.
	callers := make(map[string][]*caller)
	for _, backend := range backends {
		if !slices.Contains([]string{"redis", "etcd", "postgres-table"}, backend.name) {
			continue
		}
		s := backend.start(t)
		for name, play := range outages {
			name = "outage/" + backend.name + "/" + name
			if name == "outage/postgres-table/refusal" {
				t.Run(name, func(t *testing.T) { t.Skip("no version waits for it, so calls succeed only by chance") })
				continue
			}
			for _, v := range versions {
				callers[name] = append(callers[name], newCaller(t, v, s, play))
			}
		}
	}
	var playing sync.WaitGroup
	for _, all := range callers {
		for _, c := range all {
			playing.Go(func() { c.saw = c.play(c) })
		}
		time.Sleep(100 * time.Millisecond) // or the processes would delay each other
	}
	playing.Wait()

	for name, all := range callers {
		now := all[0].saw
		for i, r := range compared {
			before := all[1+i].saw
			t.Logf("%s: %s %+v, now %+v", name, r, before, now)
			if m, worse := now.worseThan(before); worse && !isTradeoff(r, name, m) {
				t.Errorf("%s: worse in %s\n%s: %+v\ncurrent: %+v", name, m, r, before, now)
			}
		}
	}
}

// An experience is what the callers in one process saw of an outage.
type experience struct {
	Succeeded int
	Took      time.Duration // the median
}

// worseThan compares the time only if as many calls succeeded, because patience that pays is no loss.
func (e experience) worseThan(before experience) (measure, bool) {
	if e.Succeeded != before.Succeeded {
		return successes, e.Succeeded < before.Succeeded
	}
	noise := 400 * time.Millisecond // of a busy machine
	if e.Succeeded > 0 {
		noise += 600 * time.Millisecond // it is left to chance how soon a retry finds the server back
	}
	return waitingTime, e.Took > before.Took*3/2+noise
}

// A caller is a process behind a relay of its own.
type caller struct {
	*process
	relay *relay
	play  func(*caller) experience
	saw   experience
}

func newCaller(t *testing.T, v version, s store, play func(*caller) experience) *caller {
	t.Helper()
	u, err := url.Parse(s.url)
	must(t, err)
	r := startRelay(t, u.Host)
	u.Host = r.addr
	c := &caller{process: v.start(t, store{url: u.String()}), relay: r, play: play}
	c.do("Do", peer.Request{Key: rand.Text()})
	return c
}

// calls makes n calls of Do on different keys, which begin in quick succession.
func (c *caller) calls(n int, req peer.Request) (e experience) {
	times := make([]time.Duration, n)
	errs := make([]error, n)
	var running sync.WaitGroup
	for i := range n {
		req := req
		req.Key = rand.Text()
		running.Go(func() {
			began := time.Now()
			_, errs[i] = c.call("Do", req)
			times[i] = time.Since(began)
		})
		time.Sleep(20 * time.Millisecond)
	}
	running.Wait()
	for _, err := range errs {
		if err == nil {
			e.Succeeded++
		}
	}
	slices.Sort(times)
	e.Took = times[n/2].Round(time.Millisecond)
	return e
}

// reachEndOfLongOutage starts a long outage, lets one call meet it, and returns when little of it is left.
func (c *caller) reachEndOfLongOutage(left time.Duration) {
	end := time.Now().Add(longOutage)
	c.relay.refuse(longOutage)
	c.calls(1, peer.Request{})
	time.Sleep(time.Until(end) - left)
}
