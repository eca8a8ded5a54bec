package servertest

import (
	"context"
	"sync"
)

// partition tracks which members of a group are partitioned from the others.
type partition struct {
	// change partitions a member, or reconnects it.
	change func(ctx context.Context, member int, away bool) error

	mu   sync.Mutex
	away map[int]bool
}

// set partitions a member, or reconnects it.
func (p *partition) set(ctx context.Context, member int, s *Server, away bool) error {
	p.mark(member, true) // also while reconnecting, so that nothing waits for it too early
	if err := p.change(ctx, member, away); err != nil {
		if away {
			return s.fail("isolate", err)
		}
		return s.fail("rejoin", err)
	}
	p.mark(member, away)
	return nil
}

func (p *partition) mark(member int, away bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.away == nil {
		p.away = make(map[int]bool)
	}
	p.away[member] = away
}

// gone reports whether a member is down or partitioned.
func (p *partition) gone(member int, s *Server) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.away[member] || s.down()
}

// hide moves a Redis to an address that nobody uses and closes its connections, or moves it back.
func (s *Server) hide(ctx context.Context, away bool) error {
	if !away {
		_, err := s.ask(ctx, "CONFIG", "SET", "bind", "127.0.0.1")
		return err
	}
	for _, command := range [][]string{
		{"CONFIG", "SET", "bind", "127.255.255.254"},
		{"CLIENT", "KILL", "TYPE", "replica"},
		{"CLIENT", "KILL", "TYPE", "pubsub"},
		{"CLIENT", "KILL", "TYPE", "normal"},
	} {
		if _, err := s.ask(ctx, command...); err != nil {
			return err
		}
	}
	return nil
}
