package redlock

import (
	"testing"
	"time"

	"github.com/locker/locker/internal/clock"
	"github.com/locker/locker/internal/test/faketime"
)

// suspended is a clock whose monotonic reading stands still.
type suspended struct{ boot time.Duration }

func (s *suspended) Now() clock.Reading {
	return clock.Reading{Mono: time.Time{}.Add(time.Hour), Boot: s.boot}
}

func TestProposalCountsSuspend(t *testing.T) {
	local := &suspended{}
	g := &Group{servers: []*server{{}}, clock: local}
	g.observe(g.servers[0], 1_000_000)
	local.boot = time.Hour
	if got := g.propose(); got != 3601_000_000 {
		t.Errorf("proposed %d after an hour of suspend, want 3601000000", got)
	}
}

func TestDecidedRoundEndsSoon(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		rd := (&Group{servers: make([]*server, 3)}).newRound(t.Context())
		rd.pending = 2
		time.AfterFunc(time.Millisecond, func() { rd.inbox <- &reply{} })
		for range rd.replies(t.Context()) {
			rd.decided()
		}
		if took := time.Since(rd.began); took != time.Millisecond+decidedWait {
			t.Errorf("the round took %v", took)
		}
	})
}
