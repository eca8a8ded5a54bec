// Package workload runs seeded workloads on a fake clock, and counts what their users would see.
// Package compat builds it against several versions, so it may use only the API that they share.
//
// The seeds fix the callers' timing. The library's own jitter still varies from run to run.
package workload

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/faketime"
	"github.com/locker/locker/job"
)

// An Outcome is the class of a call's result.
type Outcome string

// The outcomes that callers tell apart.
const (
	Succeeded   Outcome = "succeeded"
	Skipped     Outcome = "skipped"
	Held        Outcome = "held"
	Unavailable Outcome = "unavailable"
	Lost        Outcome = "lost"
	TimedOut    Outcome = "timed out"
	Failed      Outcome = "failed"
)

func outcomeOf(err error) Outcome {
	switch {
	case err == nil:
		return Succeeded
	case errors.Is(err, job.ErrDone): //nolint:staticcheck // 6cd1220 has no other
		return Skipped
	case errors.Is(err, locker.ErrHeld):
		return Held
	case errors.Is(err, locker.ErrUnavailable):
		return Unavailable
	case errors.Is(err, locker.ErrLost):
		return Lost
	case errors.Is(err, context.DeadlineExceeded):
		return TimedOut
	}
	return Failed
}

// Counts is what one process saw of a workload.
type Counts struct {
	Calls    int
	Outcomes map[Outcome]int
	Requests int // to the server
	Lines    int // logged at the default level
	KeysLeft int // locked although their calls have returned
}

// A cell is one workload. It returns the process whose counts matter.
type cell struct {
	name string
	run  func(*testing.T) *process
}

// Run runs each workload as a subtest, and returns the counts by the workload's name.
func Run(t *testing.T) map[string]Counts {
	results := make(map[string]Counts)
	cells := slices.Concat(
		loneCells(), loneHandlerCells(), arrivalCells(),
		rivalCells(), handlerRivalCells(), distantCells(),
		permitCells(), jobCells(), slowCells(),
	)
	for _, c := range cells {
		t.Run(c.name, func(t *testing.T) {
			var p *process
			faketime.Test(t, func(t *testing.T) { p = c.run(t) })
			results[c.name] = p.counts
		})
	}
	return results
}

// A process is a Client with a backend of its own.
type process struct {
	client   *locker.Client
	distance time.Duration // added to each round trip
	lag      time.Duration // how long an overloaded server takes to reply; see late

	mu     sync.Mutex
	counts Counts
}

// start returns a process on the server that ends with the test.
func start(t *testing.T, s server, opts ...locker.Option) *process {
	p := &process{counts: Counts{Outcomes: make(map[Outcome]int)}}
	p.connect(t, s, opts...)
	return p
}

// connect gives the process a new Client and backend, as a restart would. It keeps the counts.
func (p *process) connect(t *testing.T, s server, opts ...locker.Option) {
	backend := s(t, p)
	client, err := locker.New(backend, append(opts, locker.WithLogger(p.logger()))...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = errors.Join(client.Close(), backend.Close()) })
	p.client = client
}

func (p *process) logger() *slog.Logger { return slog.New(slog.NewTextHandler(p, nil)) }

// Write counts a line of the log.
func (p *process) Write(line []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.counts.Lines++
	return len(line), nil
}

func (p *process) countRequest() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.counts.Requests++
}

func (p *process) countCall(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.counts.Calls++
	p.counts.Outcomes[outcomeOf(err)]++
}
