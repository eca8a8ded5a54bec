package sqlbackend

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"
)

// Time cannot tell a dead connection from a busy server. Replacing the first saves the locks, and
// replacing the second adds load until the server is full. So when a statement is overdue, the
// watchdog asks the server on a new connection whether it is still running that statement.
const (
	overdue       = time.Second
	probeTimeout  = 2 * time.Second // for the reply, once connected
	maxProbePause = 4 * time.Second
	// blindTimeout is how long a statement may take if the server can never be asked about it. It
	// leaves time to repeat a renewal at the default TTL.
	blindTimeout = 3 * time.Second
	// busyTimeout is the same if the application's pool may have had no connection to ask with.
	busyTimeout = 10 * time.Second
)

var (
	errDead  = errors.New("the connection stopped responding")
	errBlind = errors.New("the server does not list its statements")
)

// track registers f with the watchdog until untrack is called.
func (p *pool) track(f *flight) (untrack func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.sent[f] = f.sent
	timer := time.AfterFunc(overdue, func() {
		select {
		case p.suspect <- struct{}{}:
		default:
		}
	})
	return func() {
		timer.Stop()
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.sent, f)
	}
}

// watch is the watchdog. It sends one probe at a time, and less often as a stall goes on.
func (p *pool) watch(ctx context.Context) {
	for {
		select {
		case <-p.suspect:
		case <-ctx.Done():
			return
		}
		for pause := overdue; ctx.Err() == nil; pause = min(2*pause, maxProbePause) {
			late := p.late()
			if len(late) == 0 {
				break
			}
			next, cancel := context.WithTimeout(ctx, pause)
			running, err := p.probe(ctx)
			p.judge(late, running, err)
			<-next.Done()
			cancel()
		}
	}
}

func (p *pool) late() (late []*flight) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for f := range p.sent {
		if time.Since(f.sent) >= overdue {
			late = append(late, f)
		}
	}
	return late
}

// probe returns the text of this pool's statements that the server is running.
func (p *pool) probe(ctx context.Context) (running []string, err error) {
	if p.db.Stats().MaxOpenConnections == 1 {
		return nil, errBlind
	}
	p.dropIdle()
	conn, err := p.connect(ctx)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	self := p.tag + "probe */ "
	rows, err := session{ctx, conn, self}.texts(p.activity)
	if err != nil && (ctx.Err() != nil || classify(err).Outage()) {
		return nil, err
	}
	running = slices.Concat(rows...)
	if err != nil || !startsAny(running, self) {
		return nil, errBlind
	}
	if p.followsDefault.Load() {
		_, _ = session{ctx, conn, self}.texts(stopWaitingForStandby, p.tag) // the next probe tries again
	}
	return running, nil
}

// judge gives up the connections of the late statements that the server is not running.
func (p *pool) judge(late []*flight, running []string, err error) {
	// If the server does not reply, new connections would not help. But the application's pool may
	// just have no connection to ask with.
	blind, busy := errors.Is(err, errBlind), !p.owned
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, f := range late {
		switch seen, waiting := p.sent[f]; {
		case !waiting:
		case startsAny(running, f.tag):
			p.sent[f] = time.Now()
		case err == nil, blind && time.Since(seen) > blindTimeout, busy && time.Since(seen) > busyTimeout:
			f.abort(errDead)
		}
	}
}

func startsAny(texts []string, prefix string) bool {
	return slices.ContainsFunc(texts, func(text string) bool { return strings.HasPrefix(text, prefix) })
}
