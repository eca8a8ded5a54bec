package checks

import (
	"net"
	"sync"
	"testing"
	"time"
)

func TestChecksStayWithinMaxConns(t *testing.T) {
	t.Parallel()
	server, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	s := &suite{Harness: Harness{MaxConns: 4, TTL: time.Second}, slack: slack(), ahead: wallAhead, late: time.Since}
	dial := func(t *trial, n int) {
		network := t.network()
		for range n {
			conn, err := network.Dial(t.ctx, server.Addr().String())
			if err != nil {
				t.Fatalf(Liveness, "%v", err)
			}
			t.cleanup(func() { _ = conn.Close() })
		}
	}
	first, crowded := make(chan struct{}), make(chan struct{})
	checks := map[string]func(*trial){
		"first": func(t *trial) {
			dial(t, 3)
			close(first)
			<-crowded
		},
		"second": func(t *trial) {
			<-first
			defer func() {
				if t.crowded.Load() {
					close(crowded)
				}
			}()
			dial(t, 3)
		},
	}
	var running sync.WaitGroup
	for name, run := range checks {
		running.Go(func() {
			if result := s.once(t.Context(), check{name: name, run: run}); result.Outcome != Passed {
				t.Errorf("a check that fits by itself: %v", result)
			}
		})
	}
	running.Wait()
	if result := s.once(t.Context(), check{name: "greedy", run: func(t *trial) { dial(t, 5) }}); result.Outcome != Skipped {
		t.Errorf("a check that never fits: %v", result)
	}
}
