//go:build unix

package main

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/locker/locker/internal/pace"
)

// nemesis injects faults and ends them.
type nemesis struct {
	*run
	harm     []harm // the active faults
	starting sync.WaitGroup
	starts   []atomic.Bool // for each server, whether it is starting
	failed   chan error    // errors from starting servers
}

// harm is an active fault of a worker, its network or a server.
type harm struct {
	subject string // "process 1", "link 1", "server 1"
	until   time.Duration
	undo    func() error
}

func newNemesis(r *run) *nemesis {
	return &nemesis{run: r, starts: make([]atomic.Bool, len(r.target.members)), failed: make(chan error, 100)}
}

// between returns a random duration.
func (n *nemesis) between(least, most time.Duration) time.Duration {
	return least + time.Duration(n.luck.Int64N(int64(most-least)))
}

// span returns the duration of a fault. Half of them are longer than the TTL.
func (n *nemesis) span() time.Duration {
	if n.luck.IntN(2) == 0 {
		return n.between(n.ttl/8, n.ttl)
	}
	return n.between(n.ttl, 2*n.ttl)
}

func (n *nemesis) suffers(kind string, i int) bool {
	subject := fmt.Sprint(kind, " ", i)
	return slices.ContainsFunc(n.harm, func(h harm) bool { return h.subject == subject })
}

func (n *nemesis) down(server int) bool {
	return n.suffers("server", server+1) || n.starts[server].Load()
}

// inflict records a fault just before it is injected. Workers report their own network faults.
func (n *nemesis) inflict(fault, kind string, i int, d time.Duration, undo func() error) {
	n.faults[fault]++
	switch kind {
	case "process":
		n.tell(event{Kind: kindFault, Worker: i, Text: fault})
	case "server":
		n.tell(event{Kind: kindFault, Text: fmt.Sprint(fault, " server ", i)})
	}
	n.harm = append(n.harm, harm{subject: fmt.Sprint(kind, " ", i), until: now(n.epoch) + d, undo: undo})
}

// undo ends the faults that are due at the given time.
func (n *nemesis) undo(at time.Duration) error {
	for {
		i := slices.IndexFunc(n.harm, func(h harm) bool { return h.until <= at })
		if i < 0 {
			return nil
		}
		h := n.harm[i]
		n.harm = slices.Delete(n.harm, i, i+1)
		if err := h.undo(); err != nil {
			return err
		}
	}
}

// rage injects faults for two to four TTLs, but not beyond last.
func (n *nemesis) rage(ctx context.Context, last time.Duration) error {
	for _, p := range n.processes[1:] {
		p.order(order{Do: doChaos})
	}
	for end := min(last, now(n.epoch)+n.between(2*n.ttl, 4*n.ttl)); now(n.epoch) < end; {
		if !pace.Sleep(ctx, n.between(5*time.Millisecond, 100*time.Millisecond)) {
			return context.Cause(ctx)
		}
		if err := n.undo(now(n.epoch)); err != nil {
			return err
		}
		if err := n.strike(ctx); err != nil {
			return err
		}
	}
	return nil
}

// heal ends all faults and waits for the servers. Workers may still be starting when it returns.
func (n *nemesis) heal() error {
	if err := n.undo(always); err != nil {
		return err
	}
	n.starting.Wait()
	select {
	case err := <-n.failed:
		return err
	default:
	}
	for _, p := range n.processes[1:] {
		p.order(order{Do: doCalm})
	}
	n.heals++
	n.tell(event{Kind: kindHeal})
	return nil
}

// strike injects one random fault. It spares half of the workers, so that they can take over lost
// locks. A worker's network may have several faults at once.
func (n *nemesis) strike(ctx context.Context) error {
	worker, dice, d := n.victim(), n.luck.IntN(20), n.span()
	well := n.Processes
	for i := range n.processes {
		if n.suffers("process", i) || n.suffers("link", i) {
			well--
		}
	}
	switch {
	case dice == 0 && len(n.target.members) > 0:
		return n.strikeServers(ctx, d)
	case worker == 0 || n.suffers("process", worker) || !n.suffers("link", worker) && well <= n.Processes/2:
	case dice < 4:
		n.killFor(worker, d/4)
	case dice < 10:
		p := n.processes[worker]
		n.inflict("stop", "process", worker, d, func() error {
			n.tell(event{Kind: kindFault, Worker: worker, Text: endOf + "stop"})
			return p.signal(syscall.SIGCONT)
		})
		return p.signal(syscall.SIGSTOP)
	default:
		n.strikeLink(worker, n.linkFault(), d)
	}
	return nil
}

// linkFault chooses a network fault. Each occurs once before any is repeated, so that a short run has them all.
func (n *nemesis) linkFault() string {
	faults := []string{"cut", "hang", "delay", "reset"}
	if i := slices.IndexFunc(faults, func(fault string) bool { return n.faults[fault] == 0 }); i >= 0 {
		return faults[i]
	}
	return faults[n.luck.IntN(len(faults))]
}

// strikeLink injects a fault into a worker's network.
func (n *nemesis) strikeLink(worker int, fault string, d time.Duration) {
	o := order{Do: fault, Up: n.between(0, n.ttl/4), Down: n.between(0, n.ttl/4)}
	thenCut := fault == "delay" && n.luck.IntN(2) == 0 // the last reply before the partition is a slow one
	n.inflict(fault, "link", worker, d, func() error {
		if thenCut {
			n.strikeLink(worker, "cut", n.between(n.ttl/2, 2*n.ttl))
			return nil
		}
		n.processes[worker].order(order{Do: doHeal})
		return nil
	})
	n.processes[worker].order(o)
}

// victim usually returns the worker with the oldest lock, or 0 if there is none. Otherwise it
// returns a random worker.
func (n *nemesis) victim() int {
	anybody, holder := 1+n.luck.IntN(n.Processes), n.luck.IntN(4) > 0
	if !holder {
		return anybody
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	oldest := &belief{from: always}
	for _, b := range n.judge.open {
		if b.from < oldest.from && !n.suffers("process", b.worker) {
			oldest = b
		}
	}
	return oldest.worker
}

// killFor kills a worker and restarts it after d.
func (n *nemesis) killFor(worker int, d time.Duration) {
	p := n.processes[worker]
	n.inflict("kill", "process", worker, d, func() error {
		n.tell(event{Kind: kindFault, Worker: worker, Text: endOf + "kill"})
		return n.start(worker, p.life+1)
	})
	n.kill(p)
}

// strikeServers injects a fault into one or more servers.
func (n *nemesis) strikeServers(ctx context.Context, d time.Duration) error {
	members := len(n.target.members)
	count := []int{1, 1, 1, max(1, members/2), members}[n.luck.IntN(5)]
	fault := []string{"pause", "pause", "crash", "restart"}[n.luck.IntN(4)]
	chosen := n.luck.Perm(members)
	if fault == "restart" { // a clean shutdown is slow while other members are down
		if count = 1; slices.ContainsFunc(chosen, n.down) {
			fault = "crash"
		}
	}
	for _, i := range chosen[:count] {
		if n.down(i) {
			continue
		}
		if err := n.strikeServer(ctx, i, fault, d); err != nil {
			return err
		}
	}
	return nil
}

// leads reports whether a member may be the leader.
func (n *nemesis) leads(ctx context.Context, i int) bool {
	if n.target.leads == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	leads, err := n.target.leads(ctx, i)
	return err != nil || leads
}

func (n *nemesis) strikeServer(ctx context.Context, i int, fault string, d time.Duration) error {
	s := n.target.members[i]
	// Members restart concurrently, because each waits for a quorum.
	back := func(f func(context.Context) error) func() error {
		return func() error {
			n.starts[i].Store(true)
			n.starting.Go(func() {
				defer n.starts[i].Store(false)
				if err := f(ctx); err != nil {
					n.failed <- err
				}
				n.tell(event{Kind: kindFault, Text: fmt.Sprint(endOf, fault, " server ", i+1)})
			})
			return nil
		}
	}
	switch fault {
	case "pause":
		if n.leads(ctx, i) {
			n.tell(event{Kind: kindFault, Text: fmt.Sprint(leaderStops, fault, " server ", i+1)})
		}
		n.inflict(fault, "server", i+1, d, back(s.Resume))
		return s.Pause(ctx)
	case "crash":
		n.inflict(fault, "server", i+1, d/2, back(s.Start))
		return s.Kill(ctx)
	default:
		n.inflict(fault, "server", i+1, d, func() error { return nil }) // Restart brings it back
		return back(s.Restart)()
	}
}
