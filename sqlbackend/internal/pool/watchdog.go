package pool

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/sqlbackend/internal/dberr"
)

// Time cannot tell a dead connection from a busy server. Replacing the first saves the locks, and
// replacing the second adds load until the server is full. So when a statement is overdue, the
// watchdog asks the server on a new connection whether it is still running that statement.
const (
	// overdue is how long a statement runs before the watchdog asks about it.
	overdue = pace.Silence
	// probeTimeout limits the wait for the probe's reply, once it has a connection.
	probeTimeout = 2 * time.Second
	// maxProbePause limits the time between probes, so that a renewal at the default TTL can still be
	// repeated if its connection dies during a long stall.
	maxProbePause = 4 * time.Second
	// blindTimeout is how long a statement may take if the server can never be asked about it. It
	// leaves time to repeat a renewal at the default TTL.
	blindTimeout = 3 * time.Second
	// busyTimeout is the same if the application's pool may have had no connection to ask with.
	busyTimeout = 10 * time.Second
)

var errBlind = errors.New("the server does not list its statements")

// probeBackoff is the time from the start of one probe to the start of the next.
var probeBackoff = pace.Backoff{Min: overdue, Max: maxProbePause}

// track registers f with the watchdog until untrack is called.
func (p *Pool) track(f *flight) (untrack func()) {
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
func (p *Pool) watch(ctx context.Context) {
	for {
		select {
		case <-p.suspect:
		case <-ctx.Done():
			return
		}
		for probes := 0; ctx.Err() == nil; probes++ {
			now := time.Now()
			pace.CatchUp(now)
			late := p.late(now)
			if len(late) == 0 {
				break
			}
			next := time.Now().Add(probeBackoff.Delay(probes))
			running, err := p.probe(ctx)
			p.judge(late, running, err)
			p.noteChange()
			pace.Sleep(ctx, time.Until(next))
		}
	}
}

// late returns the statements that were overdue at the given time, and still have no reply.
func (p *Pool) late(at time.Time) (late []*flight) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for f := range p.sent {
		if at.Sub(f.sent) >= overdue {
			late = append(late, f)
		}
	}
	return late
}

// probe returns the text of this pool's statements that the server is running.
func (p *Pool) probe(ctx context.Context) (running []string, err error) {
	if p.db.Stats().MaxOpenConnections == 1 {
		return nil, errBlind
	}
	p.dropIdle()
	conn, err := p.connect(ctx)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	p.noteTrouble()
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	self := p.tag + "probe */ "
	rows, err := Session{ctx: ctx, conn: conn, tag: self}.Texts(p.activity)
	unreachable := ctx.Err() != nil || dberr.Classify(err).Outage()
	if err != nil && unreachable {
		return nil, err
	}
	running = slices.Concat(rows...)
	if err != nil || !startsAny(running, self) { // a list that lacks the probe itself is incomplete
		return nil, errBlind
	}
	if p.followsDefault.Load() {
		_, _ = Session{ctx: ctx, conn: conn, tag: self}.Texts(stopWaitingForStandby, p.tag) // the next probe tries again
	}
	return running, nil
}

// judge gives up the connections of the late statements that the server is not running. Running and
// err are the results of probe.
func (p *Pool) judge(late []*flight, running []string, err error) {
	// If the server does not reply, new connections would not help. But the application's pool may
	// just have no connection to ask with.
	mayBeBusy := !p.owned
	blind := errors.Is(err, errBlind)
	listed := err == nil
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, f := range late {
		seen, waiting := p.sent[f]
		unseenFor := time.Since(seen)
		switch {
		case !waiting: // its reply has arrived meanwhile
		case startsAny(running, f.tag):
			p.sent[f] = time.Now()
		case listed: // and the server does not have it
			f.abort(dberr.ErrDead)
		case blind && unseenFor > blindTimeout, mayBeBusy && unseenFor > busyTimeout:
			f.abort(dberr.ErrDead)
		}
	}
}

func startsAny(texts []string, prefix string) bool {
	return slices.ContainsFunc(texts, func(text string) bool { return strings.HasPrefix(text, prefix) })
}
