package servertest

import (
	"context"
	"errors"
	"io"
	"net"
	"strconv"
	"sync"
	"syscall"
)

// bus proxies the traffic between the members of a Redis Cluster, so that one can be partitioned.
// Each member has its own proxy port and its own source address.
type bus struct {
	mu        sync.Mutex
	away      map[int]bool
	listeners []net.Listener
	links     map[net.Conn][2]int // the two members of each connection
	carried   sync.WaitGroup
}

func newBus() *bus { return &bus{away: make(map[int]bool), links: make(map[net.Conn][2]int)} }

// sourceAddr returns the source address of a member's connections to the others.
func sourceAddr(member int) string { return "127.0.1." + strconv.Itoa(member+1) }

// listen starts a proxy for a member that listens on port, and returns the proxy's port.
func (b *bus) listen(ctx context.Context, member, port int) (int, error) {
	var l net.Listener
	var found int
	for l == nil { // another process may take the port first
		var err error
		if found, err = FreePort(ctx); err != nil {
			return 0, err
		}
		l, err = new(net.ListenConfig).Listen(ctx, "tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(found)))
		if err != nil && !errors.Is(err, syscall.EADDRINUSE) {
			return 0, err
		}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.listeners = append(b.listeners, l)
	b.carried.Go(func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			b.carried.Go(func() { b.forward(conn, member, port) })
		}
	})
	return found, nil
}

// forward proxies one connection until either side closes it or it is partitioned.
func (b *bus) forward(from net.Conn, member, port int) {
	defer from.Close()
	host, _, _ := net.SplitHostPort(from.RemoteAddr().String())
	other, _ := strconv.Atoi(host[len("127.0.1."):])
	to, err := new(net.Dialer).DialContext(context.Background(), "tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(port)))
	if err != nil {
		return
	}
	defer to.Close()
	b.mu.Lock()
	cut := b.away[member] || b.away[other-1]
	if !cut {
		b.links[from] = [2]int{member, other - 1}
	}
	b.mu.Unlock()
	if cut {
		return
	}
	var both sync.WaitGroup
	for _, way := range [][2]net.Conn{{from, to}, {to, from}} {
		both.Go(func() {
			_, _ = io.Copy(way[0], way[1]) // any result closes both directions
			_ = from.Close()
			_ = to.Close()
		})
	}
	both.Wait()
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.links, from)
}

// isolate partitions a member, or reconnects it.
func (b *bus) isolate(member int, away bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.away[member] = away
	for link, ends := range b.links {
		if away && (ends[0] == member || ends[1] == member) {
			_ = link.Close() // forward closes the other side
		}
	}
}

func (b *bus) close() {
	b.mu.Lock()
	for _, l := range b.listeners {
		_ = l.Close()
	}
	for link := range b.links {
		_ = link.Close()
	}
	b.mu.Unlock()
	b.carried.Wait()
}
