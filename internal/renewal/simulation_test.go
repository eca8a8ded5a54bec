package renewal_test

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/locker/locker/internal/renewal"
	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/internal/test/servertest"
)

const (
	// onset is when a server's trouble begins. By then every lease has had a prompt renewal.
	onset = 12 * time.Second
	// span is the length of a simulation.
	span = 5 * ttl
	// quickLeases is the most leases that are simulated outside the long tier, without and with batches.
	quickLeases, quickBatchedLeases = 300, 1000
)

// A load is what one or more clients hold together.
type load struct {
	leases  int
	batch   int // the backend's limit; 1 without batches
	clients int // 1 if zero
}

// A simulation is a server, and what its clients must see under each of the loads.
type simulation struct {
	name       string
	trouble    trouble
	fromStart  bool          // the trouble does not wait for the onset
	busy       time.Duration // how long the clients' goroutines wait for a processor
	loads      []load
	overloaded bool // the loads exceed what a limited server can sustain
	keep       int  // the least percentage of the leases, or of what the server can sustain; 100 if zero
	send       int  // the most requests, as a percentage of what a healthy server needs; 110 if zero
}

var (
	fewLeases   = []load{{leases: 1, batch: 1}, {leases: 4, batch: 64}}
	usualLeases = append([]load{
		{leases: 300, batch: 1},
		{leases: 300, batch: 64},
		{leases: 1000, batch: 1},
		{leases: 1000, batch: 128},
		{leases: 1000, batch: 512},
	}, fewLeases...)
	manyLeases = append([]load{{leases: 5000, batch: 128}, {leases: 10_000, batch: 512}}, usualLeases...)
	inBatches  = []load{{leases: 300, batch: 64}, {leases: 1000, batch: 128}, {leases: 1000, batch: 512}}
)

// sharing returns a load that is a percentage of what a limited server can sustain.
func sharing(percent, clients int) load {
	return load{leases: sustainable * percent / 100, batch: 512, clients: clients}
}

var simulations = []simulation{
	{name: "healthy", trouble: steady(0), loads: manyLeases},

	{name: "always 1s", trouble: steady(time.Second), loads: manyLeases},
	{name: "always 2s", trouble: steady(2 * time.Second), loads: usualLeases},
	{name: "always 2.5s", trouble: steady(2500 * time.Millisecond), loads: inBatches},
	{name: "distant, 1s", trouble: steady(time.Second), fromStart: true, loads: manyLeases},
	{name: "distant, 3s", trouble: steady(3 * time.Second), fromStart: true, loads: []load{{leases: 300, batch: 64}}},

	{name: "0 to 1s", trouble: uneven(0, time.Second), loads: manyLeases},
	{name: "0 to 2s", trouble: uneven(0, 2*time.Second), loads: append([]load{{leases: 5000, batch: 512}}, usualLeases...)},
	{name: "one in ten takes 2s", trouble: oneIn(10, 2*time.Second), loads: manyLeases, send: 125},
	{name: "busy process", trouble: uneven(2*time.Second, 4*time.Second), busy: time.Second, loads: inBatches},

	{name: "stalls for 1s in 2s", trouble: stalling(time.Second, 2*time.Second), loads: manyLeases},
	{name: "stalls for 4s in 20s", trouble: stalling(4*time.Second, 20*time.Second), loads: manyLeases, send: 150},
	{name: "stalls for 8s", trouble: pausing(0, 8*time.Second), loads: manyLeases, send: 150},
	{
		name: "uneven, and stalls for 4s", loads: usualLeases, send: 150,
		trouble: both(uneven(0, time.Second), pausing(0, 4*time.Second)),
	},
	{
		name: "always 1s, and stalls for 6s", loads: inBatches, fromStart: true, send: 150,
		trouble: both(steady(time.Second), pausing(22*time.Second, 28*time.Second)),
	},

	// As with a frozen member behind a load balancer. A batch can hang on every attempt.
	{name: "one in four hangs", trouble: oneIn(4, never), loads: manyLeases, keep: 90, send: 160},
	// Probes return long before full batches do.
	{name: "60ms for each lease", trouble: perLease(60 * time.Millisecond), fromStart: true, loads: usualLeases},

	{name: "limited, 50%", trouble: limited, loads: []load{sharing(50, 1), sharing(50, 3), sharing(50, 10)}, keep: 95},
	{name: "limited, 75%", trouble: limited, loads: []load{sharing(75, 1), sharing(75, 3), sharing(75, 10)}, keep: 85},
	{name: "limited, 200%", trouble: limited, overloaded: true, loads: []load{sharing(200, 1), {leases: 2 * sustainable, batch: 1}}, keep: 70},
	{name: "limited, 200%", trouble: limited, overloaded: true, loads: []load{sharing(200, 3)}, keep: 45},
	{name: "limited, 200%", trouble: limited, overloaded: true, loads: []load{sharing(200, 10)}, keep: 10},
	{name: "limited and uneven, 50%", trouble: both(limited, uneven(0, time.Second)), loads: []load{sharing(50, 1), sharing(50, 10)}, keep: 80},
}

// The servers' delays are seeded. The Scheduler's own jitter is not, so the limits leave room for it.
func TestSimulation(t *testing.T) {
	long := servertest.RunsLong(t)
	for _, sim := range simulations {
		for _, l := range sim.loads {
			l.clients = max(l.clients, 1)
			quick := l.leases <= quickLeases || l.batch > 1 && l.leases <= quickBatchedLeases
			if !quick && !long {
				continue
			}
			t.Run(fmt.Sprintf("%s/leases=%d,batch=%d,clients=%d", sim.name, l.leases, l.batch, l.clients), func(t *testing.T) {
				faketime.Test(t, func(t *testing.T) { sim.check(t, l, sim.run(t, l)) })
			})
		}
	}
}

// run lets the clients take their leases in the course of one interval, and hold them for the span.
func (sim simulation) run(t *testing.T, l load) []*fleet {
	s := &server{trouble: sim.trouble, begins: time.Now(), random: rand.New(rand.NewPCG(1, 2))}
	if !sim.fromStart {
		s.begins = s.begins.Add(onset)
	}
	t.Cleanup(func() { time.Sleep(sim.busy) }) // for the last yield
	fleets := make([]*fleet, l.clients)
	for i := range fleets {
		fleets[i] = newFleet(t, l.batch, s.serve)
		fleets[i].SetBusy(sim.busy)
	}
	for i := range l.leases {
		fleets[i%l.clients].hold(1, "")
		time.Sleep(interval / time.Duration(l.leases))
	}
	fleets[0].until(span)
	return fleets
}

func (sim simulation) check(t *testing.T, l load, fleets []*fleet) {
	inFlight := renewal.MaxBatches
	if l.batch == 1 {
		inFlight = renewal.MaxRequests
	}
	kept, sent := l.leases, 0
	for _, f := range fleets {
		kept -= f.losses(nil)
		sent += f.requests(0, span)
		atMost(t, "requests in flight", f.mostInFlight(), inFlight+1) // a probe
	}
	possible := l.leases
	if sim.overloaded {
		possible = sustainable
		if got := fleets[0].warnings(); got != 1 {
			t.Errorf("reported being behind %d times, want 1", got)
		}
	}
	t.Logf("kept %d%%, sent %d%%", 100*kept/possible, 100*sent/l.healthyRequests())
	if want := possible * cmp.Or(sim.keep, 100) / 100; kept < want {
		t.Errorf("kept %d of %d leases, want at least %d", kept, l.leases, want)
	}
	atMost(t, "requests", sent, l.healthyRequests()*cmp.Or(sim.send, 110)/100)
}

// healthyRequests returns how many requests a healthy server needs. Each lease is renewed once in an
// interval. In batches, a client sends at 32 points of an interval, with up to 64 leases in a request.
func (l load) healthyRequests() int {
	perInterval := l.leases
	if l.batch > 1 {
		perPoint := l.leases/l.clients/32/64 + 1
		perInterval = min(l.leases, l.clients*32*perPoint)
	}
	intervals := int(span/interval) + 1 // spreading makes them slightly shorter
	return perInterval * intervals
}
