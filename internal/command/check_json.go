package command

import (
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
)

// These types define the output of check --json. Fields may be added, but not renamed or removed.
type (
	resultJSON struct {
		Property string  `json:"property"`
		Outcome  string  `json:"outcome"`
		Seconds  float64 `json:"seconds"`
		Clause   string  `json:"clause"`
		Seen     string  `json:"seen"`
		Class    string  `json:"class"`
		Needs    string  `json:"needs"`
		Retries  int     `json:"retries"`
		Warning  string  `json:"warning"`
	}
	summaryJSON struct {
		Passed       int              `json:"passed"`
		Failed       int              `json:"failed"`
		Skipped      int              `json:"skipped"`
		Seconds      float64          `json:"seconds"`
		Summary      string           `json:"summary"`
		Capabilities capabilitiesJSON `json:"capabilities"`
		reviewJSON
	}
	reviewJSON struct {
		Findings []findingJSON `json:"findings"`
		Unsafe   bool          `json:"unsafe"`
	}
	findingJSON struct {
		Topic    string `json:"topic"`
		Severity string `json:"severity"`
		Message  string `json:"message"`
	}
	capabilitiesJSON struct {
		Backend     string `json:"backend"`
		MinTTL      string `json:"min_ttl"`
		Granularity string `json:"granularity"`
		Expiry      string `json:"expiry"`
		EarlyFree   string `json:"early_free"`
		Fair        bool   `json:"fair"`
		Notifies    bool   `json:"notifies"`
		Fallback    string `json:"fallback"`
		Fencing     string `json:"fencing"`
		ReportsLoss bool   `json:"reports_loss"`
		Labels      bool   `json:"labels"`
		Shared      bool   `json:"shared"`
	}
)

func newResultJSON(r conformance.Result) resultJSON {
	return resultJSON{
		Property: r.Row, Outcome: r.Outcome.String(), Seconds: r.Took.Seconds(), Clause: r.Clause,
		Seen: r.Seen, Class: r.Class.String(), Needs: r.Needs, Retries: r.Retries, Warning: r.Warning,
	}
}

func (r *report) reviewJSON() reviewJSON {
	findings := make([]findingJSON, len(r.findings))
	for i, f := range r.findings {
		findings[i] = findingJSON{Topic: f.Topic, Severity: f.Severity.String(), Message: f.Message}
	}
	return reviewJSON{Findings: findings, Unsafe: r.unsafe()}
}

func (r *report) summaryJSON(caps locker.Capabilities) summaryJSON {
	return summaryJSON{
		Passed: r.count(conformance.Passed), Failed: r.count(conformance.Failed),
		Skipped: r.count(conformance.Skipped), Seconds: time.Since(r.began).Seconds(),
		Summary: r.verdict(), reviewJSON: r.reviewJSON(),
		Capabilities: capabilitiesJSON{
			Backend: caps.Backend, MinTTL: caps.MinTTL.String(), Granularity: caps.Granularity.String(),
			Expiry: caps.Expiry.String(), EarlyFree: caps.EarlyFree.String(), Fair: caps.Fair,
			Notifies: caps.Notifies, Fallback: caps.Fallback.String(), Fencing: caps.Fencing.String(),
			ReportsLoss: caps.ReportsLoss, Labels: caps.Labels, Shared: caps.Shared,
		},
	}
}
