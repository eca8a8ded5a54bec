package faultnet

import (
	"net"
	"testing"
	"time"

	"github.com/locker/locker/internal/test/faketime"
)

func TestNetworkSwallowsTheReplyAfterTheServerHasActed(t *testing.T) {
	t.Parallel()
	e, n := newEcho(t), newNetwork(t)
	c, other := dial(t, n, e), dial(t, n, e)
	send(t, c, "first")
	expect(t, c, "first")
	swallowed := n.SwallowReply()
	select {
	case <-swallowed:
		t.Fatal("swallowed before there was a request")
	default:
	}
	send(t, c, "second")
	expectReset(t, c)
	expectReset(t, other)
	<-swallowed
	if !e.has("second") {
		t.Fatal("the server has not got the request")
	}
	again := dial(t, n, e)
	send(t, again, "third")
	expect(t, again, "third")
}

// TestNetworkSwallowsMoreThanAnAcknowledgement uses a server that acknowledges a request before it
// acts.
func TestNetworkSwallowsMoreThanAnAcknowledgement(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		here, server := net.Pipe()
		c, err := n.Connect(here)
		if err != nil {
			t.Fatal(err)
		}
		swallowed := n.SwallowReply()
		send(t, c, "request")
		expect(t, server, "request")
		send(t, server, ack)
		time.Sleep(muteFor - 1)
		send(t, server, "answer")
		expectReset(t, c)
		<-swallowed
	})
}

// TestNetworkHealEndsASwallow verifies that the Network works normally afterwards.
func TestNetworkHealEndsASwallow(t *testing.T) {
	t.Parallel()
	e, n := newEcho(t), newNetwork(t)
	c := dial(t, n, e)
	swallowed := n.SwallowReply()
	send(t, c, "request")
	within(t, "the reply has passed", func() bool { return n.Stats().Replies == 1 })
	n.Heal()
	select {
	case <-swallowed:
	default:
		t.Fatal("the link is deaf after Heal")
	}
	expectReset(t, c)
	again := dial(t, n, e)
	send(t, again, "again")
	expect(t, again, "again")
}
