package main

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log"
	"math/rand/v2"
	"net"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// A proxy forwards TCP connections, adds a round-trip time, and can simulate a stall, a slow link or uneven replies.
//
// The whole delay is applied to the server's replies. Clients cannot tell that from half the delay
// in each direction, and it incurs the timer's error only once.
type proxy struct {
	url    string // the server's URL with the proxy's addresses
	rtt    time.Duration
	cancel context.CancelFunc
	wg     sync.WaitGroup

	sent           atomic.Int64 // bytes from clients
	bytesPerSecond atomic.Int64 // the limit for all clients together; 0 for none
	jitter         atomic.Int64 // the most nanoseconds that are added to a reply at random

	mu   sync.Mutex
	free time.Time // until when requests are held up
}

// delay holds up requests for d longer, and returns the time until they pass.
func (p *proxy) delay(d time.Duration) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	d += max(p.free.Sub(now), 0)
	p.free = now.Add(d)
	return d
}

// replyDelay returns how long to hold back a reply. Those on one connection keep their order.
func (p *proxy) replyDelay() time.Duration {
	return p.rtt + time.Duration(rand.Int64N(p.jitter.Load()+1))
}

// admit waits until a request of n bytes may pass.
func (p *proxy) admit(ctx context.Context, n int) {
	p.sent.Add(int64(n))
	var takes time.Duration
	if rate := p.bytesPerSecond.Load(); rate > 0 {
		takes = time.Duration(n) * time.Second / time.Duration(rate)
	}
	if wait := p.delay(takes); wait > 0 {
		settle(ctx, wait)
	}
}

// urlHosts splits a URL around its host list, which net/url does not support.
var urlHosts = regexp.MustCompile(`^(.+?://(?:[^/?]*@)?)([^/?]+)(.*)$`)

// newProxy listens on one loopback port for each host in rawURL.
func newProxy(ctx context.Context, rawURL string, rtt time.Duration) (*proxy, error) {
	errNoPort := errors.New("cannot proxy a URL without host:port")
	parts := urlHosts.FindStringSubmatch(rawURL)
	if parts == nil {
		return nil, errNoPort
	}
	ctx, cancel := context.WithCancel(ctx)
	p := &proxy{rtt: rtt, cancel: cancel}
	var addrs []string
	for target := range strings.SplitSeq(parts[2], ",") {
		if _, _, err := net.SplitHostPort(target); err != nil {
			p.close()
			return nil, errNoPort
		}
		addr, err := serve(ctx, &p.wg, func(client net.Conn) { p.forward(ctx, client, target) })
		if err != nil {
			p.close()
			return nil, err
		}
		addrs = append(addrs, addr)
	}
	p.url = parts[1] + strings.Join(addrs, ",") + parts[3]
	return p, nil
}

func (p *proxy) close() {
	p.cancel()
	p.wg.Wait()
}

// serve handles connections to a new loopback address until ctx is done.
func serve(ctx context.Context, wg *sync.WaitGroup, handle func(net.Conn)) (addr string, err error) {
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	context.AfterFunc(ctx, func() { listener.Close() })
	wg.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			wg.Go(func() {
				defer conn.Close()
				defer context.AfterFunc(ctx, func() { conn.Close() })()
				handle(conn)
			})
		}
	})
	return listener.Addr().String(), nil
}

func (p *proxy) forward(ctx context.Context, client net.Conn, target string) {
	timer, err := newPreciseTimer()
	if err != nil {
		log.Print("proxy: ", err)
		return
	}
	defer timer.Close()
	server, err := new(net.Dialer).DialContext(ctx, "tcp", target)
	if err != nil {
		return // the client sees its connection close
	}
	defer context.AfterFunc(ctx, func() { server.Close() })()
	p.wg.Go(func() {
		defer server.Close()
		read(client, func(data []byte) {
			p.admit(ctx, len(data))
			_, _ = server.Write(data)
		})
	})

	// Reading continues while earlier chunks wait, so pipelined replies share one delay.
	type chunk struct {
		data []byte
		due  time.Time
	}
	inFlight := make(chan chunk, 1024)
	p.wg.Go(func() {
		defer close(inFlight)
		read(server, func(data []byte) { inFlight <- chunk{bytes.Clone(data), time.Now().Add(p.replyDelay())} })
	})
	for c := range inFlight {
		if err := timer.sleepUntil(c.due); err != nil {
			log.Print("proxy: ", err)
			client.Close()
		}
		_, _ = client.Write(c.data) // the connection's reader notices a failure
	}
}

// read passes the data from conn to deliver until conn ends.
func read(conn net.Conn, deliver func([]byte)) {
	buf := make([]byte, 32<<10)
	for {
		n, err := conn.Read(buf)
		if n > 0 {
			deliver(buf[:n])
		}
		if err != nil {
			return
		}
	}
}

// withEcho calls use with a connection through a proxy to an echo server.
func withEcho(ctx context.Context, rtt time.Duration, use func(net.Conn) error) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	addr, err := serve(ctx, &wg, func(conn net.Conn) { _, _ = io.Copy(conn, conn) })
	if err != nil {
		return err
	}
	p, err := newProxy(ctx, "tcp://"+addr, rtt)
	if err != nil {
		return err
	}
	defer p.close()
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", strings.TrimPrefix(p.url, "tcp://"))
	if err != nil {
		return err
	}
	defer conn.Close()
	return use(conn)
}

// measureRoundTrip returns the median time of an echo through a proxy that adds rtt.
func measureRoundTrip(ctx context.Context, rtt time.Duration) (median time.Duration, err error) {
	err = withEcho(ctx, rtt, func(conn net.Conn) (err error) {
		buf := make([]byte, 1)
		median, err = medianTime(200*time.Millisecond, func() error {
			if _, err := conn.Write(buf); err != nil {
				return err
			}
			_, err := conn.Read(buf)
			return err
		})
		return err
	})
	return median, err
}
