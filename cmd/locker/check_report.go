package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
)

// progress prints the results of the check command.
type progress struct {
	out    *os.File
	began  time.Time
	asJSON bool

	mu       sync.Mutex
	count    map[conformance.Outcome]int
	results  conformance.Summary
	findings []locker.Finding
}

// review prints the backend's findings about the server's settings. In JSON they are part of the
// summary, so that every other line is still a check.
func (p *progress) review(ctx context.Context, l locker.Locker) {
	reviewer, ok := locker.As[locker.Reviewer](l)
	if !ok {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	findings, err := reviewer.Review(ctx)
	if err != nil && !errors.Is(err, errors.ErrUnsupported) {
		findings = append(findings, locker.Finding{
			Topic: "review", Severity: locker.SeverityWarning,
			Message: "cannot review the server's settings: " + err.Error(),
		})
	}
	p.findings = findings
	if p.asJSON || len(findings) == 0 {
		return
	}
	for _, f := range findings {
		fmt.Fprintf(p.out, "%-7v  %s: %s\n", f.Severity, plain(f.Topic), plain(f.Message))
	}
	fmt.Fprintln(p.out)
}

func isUnsafe(f locker.Finding) bool { return f.Severity == locker.SeverityUnsafe }

// unsafe reports whether a check found a safety violation or a server setting is unsafe.
func (p *progress) unsafe() bool {
	return p.results.Unsafe() || slices.ContainsFunc(p.findings, isUnsafe)
}

// verdict returns the suite's summary, followed by the unsafe settings.
func (p *progress) verdict() string {
	lines := []string{p.results.String()}
	if slices.ContainsFunc(p.results, func(r conformance.Result) bool { return r.Needs != "" }) {
		lines = append(lines, "To set Harness fields, call conformance.Run from a Go test.")
	}
	for _, f := range p.findings {
		if isUnsafe(f) {
			lines = append(lines, fmt.Sprintf("UNSAFE SETTING: %s: %s", plain(f.Topic), plain(f.Message)))
		}
	}
	return strings.Join(lines, "\n")
}

type findingJSON struct {
	Topic    string `json:"topic"`
	Severity string `json:"severity"`
	Message  string `json:"message"`
}

func (p *progress) findingsJSON() []findingJSON {
	all := make([]findingJSON, len(p.findings))
	for i, f := range p.findings {
		all[i] = findingJSON{Topic: f.Topic, Severity: f.Severity.String(), Message: f.Message}
	}
	return all
}

// start shows on a terminal that something is going on, until the function that it returns is called.
func (p *progress) start() (stop func()) {
	if p.asJSON || !isTerminal(os.Stderr) {
		return func() {}
	}
	ended, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		ticker := time.NewTicker(200 * time.Millisecond)
		defer ticker.Stop()
		for {
			select {
			case <-ticker.C:
				p.mu.Lock()
				done := p.count[conformance.Passed] + p.count[conformance.Failed] + p.count[conformance.Skipped]
				fmt.Fprintf(os.Stderr, "\r\x1b[K%s", colour(os.Stderr, faint, fmt.Sprintf("… %d checks done, %.0f s", done, time.Since(p.began).Seconds())))
				p.mu.Unlock()
			case <-ended:
				return
			}
		}
	}()
	var once sync.Once
	return func() {
		once.Do(func() {
			close(ended)
			<-stopped
			fmt.Fprint(os.Stderr, "\r\x1b[K")
		})
	}
}

// result prints the result of one check.
func (p *progress) result(r conformance.Result) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.count[r.Outcome]++
	p.results = append(p.results, r)
	if p.asJSON {
		_ = json.NewEncoder(p.out).Encode(map[string]any{
			"property": r.Row, "outcome": r.Outcome.String(), "seconds": r.Took.Seconds(), "clause": r.Clause, "seen": r.Seen,
			"class": r.Class.String(), "needs": r.Needs, "retries": r.Retries,
		})
		return
	}
	if isTerminal(os.Stderr) {
		fmt.Fprint(os.Stderr, "\r\x1b[K")
	}
	mark := map[conformance.Outcome]string{
		conformance.Passed: colour(p.out, green, "passed "), conformance.Failed: colour(p.out, red, "FAILED "),
		conformance.Skipped: colour(p.out, faint, "skipped"),
	}[r.Outcome]
	fmt.Fprintf(p.out, "%s  %6.2f s  %s\n", mark, r.Took.Seconds(), r.Row)
	if r.Outcome == conformance.Failed || r.Retries > 0 { // The summary gives the reasons for skips.
		seen := strings.ReplaceAll(strings.TrimSpace(r.Seen), "\n", "\n            ")
		fmt.Fprintf(p.out, "    clause: %s\n    seen:   %s\n", r.Clause, seen)
	}
}

// summary prints the backend's capabilities, the counts and the verdict.
func (p *progress) summary(caps locker.Capabilities) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	passed, failed, skipped := p.count[conformance.Passed], p.count[conformance.Failed], p.count[conformance.Skipped]
	if p.asJSON {
		return json.NewEncoder(p.out).Encode(map[string]any{
			"passed": passed, "failed": failed, "skipped": skipped, "seconds": time.Since(p.began).Seconds(),
			"unsafe": p.unsafe(), "summary": p.verdict(), "findings": p.findingsJSON(),
			"capabilities": map[string]any{
				"backend": caps.Backend, "min_ttl": caps.MinTTL.String(), "granularity": caps.Granularity.String(),
				"expiry": caps.Expiry.String(), "early_free": caps.EarlyFree.String(), "fair": caps.Fair, "notifies": caps.Notifies,
				"fallback": caps.Fallback.String(), "fencing": caps.Fencing.String(), "reports_loss": caps.ReportsLoss, "labels": caps.Labels,
			},
		})
	}
	text := fmt.Sprintf("%d passed, %d failed, %d skipped in %.1f s", passed, failed, skipped, time.Since(p.began).Seconds())
	if failed > 0 {
		text = colour(p.out, red, text)
	}
	fallback := "the TTL"
	if caps.Fallback > 0 {
		fallback = caps.Fallback.String()
	}
	if isTerminal(os.Stderr) {
		fmt.Fprint(os.Stderr, "\r\x1b[K")
	}
	_, err := fmt.Fprintf(p.out, `
The backend %q promises:
  shortest TTL                 %v, in steps of %v
  frees a dead holder's lock   at most %v after its TTL
  frees locks early on         %v
  tokens survive               %v
  serves waiters in order      %t
  notifies waiters             %t; a lost notification or dead waiter costs at most %s
  reports revoked locks        %t
  reports holders              %t

%s
%s
`, caps.Backend, caps.MinTTL, caps.Granularity, caps.Expiry, caps.EarlyFree, caps.Fencing,
		caps.Fair, caps.Notifies, fallback, caps.ReportsLoss, caps.Labels, text, p.verdict())
	return err
}
