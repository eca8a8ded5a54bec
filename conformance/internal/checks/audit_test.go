package checks

import (
	"context"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/faketime"
)

func TestOnlyAnEventOfTheCheckExcusesAnOverlap(t *testing.T) {
	const disconnect, restart, failover = locker.EarlyFreeDisconnect, locker.EarlyFreeRestart, locker.EarlyFreeFailover
	type fault func(t *trial, holder locker.Locker, net *Network)
	server := func(d serverFault) fault {
		return func(t *trial, _ locker.Locker, _ *Network) {
			t.disrupt(d, "Server", func(context.Context) error { return nil })
		}
	}
	nothing := func(*trial, locker.Locker, *Network) {}
	cut := func(_ *trial, _ locker.Locker, net *Network) { net.Cut() }
	closes := func(_ *trial, holder locker.Locker, _ *Network) { _ = holder.Close() }
	cutBystander := func(t *trial, _ locker.Locker, _ *Network) {
		_, net := t.open()
		net.Cut()
	}
	for name, c := range map[string]struct {
		declared locker.EarlyFree
		members  int
		fault    fault
		want     Outcome
	}{
		"no event":                {disconnect | restart | failover, 3, nothing, Failed},
		"partitioned bystander":   {disconnect, 0, cutBystander, Failed},
		"partitioned holder":      {disconnect, 0, cut, Passed},
		"undeclared disconnect":   {restart | failover, 0, cut, Failed},
		"closed holder":           {disconnect, 0, closes, Passed},
		"pause ends a session":    {disconnect, 0, server(serverStall), Passed},
		"pause of one server":     {restart | failover, 0, server(serverStall), Failed},
		"pause in a cluster":      {failover, 3, server(serverStall), Passed},
		"crash of one server":     {failover, 0, server(serverRestart), Failed},
		"crash in a cluster":      {failover, 3, server(serverRestart), Passed},
		"declared restart":        {restart, 0, server(serverRestart), Passed},
		"wipe needs no EarlyFree": {0, 0, server(serverWipe), Passed},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				s := newTestSuite(t, faultyLocker{server: always(ttlAtServer(half))}.harness(t))
				s.caps.EarlyFree, s.Cluster.Members = c.declared, make([]Server, c.members)
				saw(t, s.once(t.Context(), check{disruptive: true, run: func(t *trial) {
					holder, net := t.open()
					rival, _ := t.open()
					key := t.acquire(holder, t.key("")).Key
					c.fault(t, holder, net)
					t.pass(t.TTL * 3 / 4)
					t.acquire(rival, key)
				}}), c.want)
			})
		})
	}
}

func TestDisconnectDoesNotExcuseARepeatedToken(t *testing.T) {
	t.Parallel()
	s := newTestSuite(t, editsLeases(func(lease *locker.Lease) { lease.Token = 1 }).harness(t))
	s.caps.EarlyFree = locker.EarlyFreeDisconnect
	saw(t, s.once(t.Context(), check{run: func(t *trial) {
		first, net := t.open()
		second, _ := t.open()
		t.release(first, t.acquire(first, t.key(""), ttl(t.long)))
		net.Reset()
		t.acquire(second, t.key(""), ttl(t.long))
	}}), Failed, "a token that did not increase")
}
