package command

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
	"github.com/locker/locker/internal/pace"
)

// report prints the results of the check command.
type report struct {
	out      *os.File
	began    time.Time
	asJSON   bool
	findings []locker.Finding

	mu      sync.Mutex // guards results and the terminal while progress is shown
	results conformance.Summary
}

// review prints the backend's findings about the server's settings. In JSON they are part of the
// summary, so that every other line is a check.
func (r *report) review(ctx context.Context, l locker.Locker) (err error) {
	reviewer, ok := locker.As[locker.Reviewer](l)
	if !ok {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, serverTimeout)
	defer cancel()
	switch r.findings, err = reviewer.Review(ctx); {
	case errors.Is(err, errors.ErrUnsupported):
		return nil
	case err != nil:
		r.findings = append(r.findings, locker.Finding{
			Topic: "review", Severity: locker.SeverityWarning,
			Message: "cannot review the server's settings: " + err.Error(),
		})
	}
	if r.asJSON || len(r.findings) == 0 {
		return err
	}
	for _, f := range r.findings {
		fmt.Fprintf(r.out, "%-7v  %s: %s\n", f.Severity, printable(f.Topic), printable(f.Message))
	}
	fmt.Fprintln(r.out)
	return err
}

// reviewSummary ends a report that has no checks.
func (r *report) reviewSummary() error {
	text := "No unsafe setting found."
	switch {
	case r.asJSON:
		return printJSON(r.out, r.reviewJSON(), "")
	case r.unsafe():
		text = "UNSAFE SETTING: a lock can be granted twice."
	case len(r.findings) == 0:
		text = "This backend does not review its settings."
	}
	_, err := fmt.Fprintln(r.out, text)
	return err
}

func isUnsafe(f locker.Finding) bool { return f.Severity == locker.SeverityUnsafe }

// unsafe reports whether a check found a safety violation or a server setting is unsafe.
func (r *report) unsafe() bool {
	return r.results.Unsafe() || slices.ContainsFunc(r.findings, isUnsafe)
}

func (r *report) count(outcome conformance.Outcome) (n int) {
	for _, result := range r.results {
		if result.Outcome == outcome {
			n++
		}
	}
	return n
}

// showProgress keeps a status line on the terminal up to date.
func (r *report) showProgress() (stop func()) {
	return background(func(ctx context.Context) {
		for pace.Sleep(ctx, 200*time.Millisecond) {
			r.mu.Lock()
			r.setStatus(faint.paint(os.Stderr, fmt.Sprintf("%d of %d checks done, %.0f s",
				len(r.results), conformance.Count(), time.Since(r.began).Seconds())))
			r.mu.Unlock()
		}
		r.setStatus("")
	})
}

func (r *report) setStatus(text string) {
	if !r.asJSON && isTerminal(os.Stderr) {
		fmt.Fprint(os.Stderr, "\r\x1b[K", text)
	}
}

// skipReason replaces the suite's reason, which is written for the author of a backend.
func skipReason(result conformance.Result) string {
	switch {
	case result.Needs == "Records":
		return "could create a table or a directory for job records"
	case result.Needs == "MaxConns":
		return "needs more than half of the server's free connections"
	case result.Needs != "" && result.Needs != "Process":
		return "needs control of the server"
	case strings.Contains(result.Seen, "not exercised"):
		return "inconclusive in this run"
	}
	return "not applicable to this backend"
}

// add prints the result of one check.
func (r *report) add(result conformance.Result) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if result.Outcome == conformance.Skipped {
		result.Seen = skipReason(result)
	}
	r.results = append(r.results, result)
	if r.asJSON {
		_ = printJSON(r.out, newResultJSON(result), "") // summary reports a broken output
		return
	}
	r.setStatus("")
	mark := map[conformance.Outcome]string{
		conformance.Passed:  green.paint(r.out, "passed "),
		conformance.Failed:  red.paint(r.out, "FAILED "),
		conformance.Skipped: faint.paint(r.out, "skipped"),
	}[result.Outcome]
	if result.Outcome == conformance.Passed && result.Warning != "" {
		mark = "warning"
	}
	fmt.Fprintf(r.out, "%s  %3d/%d  %6.2f s  %s\n",
		mark, len(r.results), conformance.Count(), result.Took.Seconds(), result.Row)
	if result.Outcome == conformance.Failed {
		fmt.Fprintf(r.out, "    clause: %s\n", result.Clause)
	}
	if result.Outcome == conformance.Failed || result.Retries > 0 {
		seen := strings.ReplaceAll(strings.TrimSpace(result.Seen), "\n", "\n            ")
		fmt.Fprintf(r.out, "    seen:   %s\n", seen)
	}
	if result.Warning != "" {
		fmt.Fprintf(r.out, "    %s\n", printable(result.Warning))
	}
}

// verdict returns the suite's summary without names of Harness fields, and the unsafe settings.
func (r *report) verdict() string {
	var results conformance.Summary
	for _, result := range r.results {
		if result.Outcome == conformance.Passed && result.Needs != "" {
			results = append(results, conformance.Result{
				Row: "part of " + result.Row, Outcome: conformance.Skipped, Seen: skipReason(result),
			})
		}
		result.Needs = ""
		results = append(results, result)
	}
	asFlags := strings.NewReplacer("Harness.AtOnce", "--at-once", "Harness.TTL", "--ttl")
	lines := []string{asFlags.Replace(results.String())}
	for _, f := range r.findings {
		if isUnsafe(f) {
			lines = append(lines, fmt.Sprintf("UNSAFE SETTING: %s: %s", printable(f.Topic), printable(f.Message)))
		}
	}
	return strings.Join(lines, "\n")
}

// summary prints the backend's capabilities, the counts and the verdict.
func (r *report) summary(caps locker.Capabilities) error {
	s := r.summaryJSON(caps)
	if r.asJSON {
		return printJSON(r.out, s, "")
	}
	counts := fmt.Sprintf("%d passed, %d failed, %d skipped in %.1f s", s.Passed, s.Failed, s.Skipped, s.Seconds)
	if s.Failed > 0 {
		counts = red.paint(r.out, counts)
	}
	_, err := fmt.Fprintf(r.out, "\n%s\n%s\n%s\n", formatCapabilities(caps), counts, s.Summary)
	return err
}

func formatCapabilities(caps locker.Capabilities) string {
	shortest, fallback := max(caps.MinTTL, locker.MinTTL).String(), "the TTL"
	if caps.Granularity > 0 {
		shortest += ", in steps of " + caps.Granularity.String()
	}
	if caps.Fallback > 0 {
		fallback = caps.Fallback.String()
	}
	answer := map[bool]string{true: "yes", false: "no"}
	return fmt.Sprintf(`The %s backend declares:
  shortest TTL                 %s
  frees a dead holder's lock   at most %v after its TTL
  frees locks early on         %v
  tokens survive               %v
  serves waiters in order      %s
  notifies waiters             %s
  delay after a missed wakeup  at most %s
  reports revoked locks        %s
  reports holders              %s
`, caps.Backend, shortest, caps.Expiry, caps.EarlyFree, caps.Fencing,
		answer[caps.Fair], answer[caps.Notifies], fallback, answer[caps.ReportsLoss], answer[caps.Labels])
}
