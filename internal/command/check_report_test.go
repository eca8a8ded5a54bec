package command

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
)

type fixedReview struct {
	locker.Locker
	findings []locker.Finding
	err      error
}

func (r fixedReview) Review(context.Context) ([]locker.Finding, error) { return r.findings, r.err }

func TestCheckReport(t *testing.T) {
	t.Parallel()
	evicts := fixedReview{findings: []locker.Finding{
		{Topic: "eviction", Severity: locker.SeverityUnsafe, Message: "keys are evicted"},
	}}
	overlap := conformance.Result{Row: "hang", Clause: "The rule.", Outcome: conformance.Failed, Class: conformance.Exclusion}
	for name, c := range map[string]struct {
		review         fixedReview
		result         conformance.Result
		asJSON, unsafe bool
		want           []string // in this order
	}{
		"unsafe setting": {
			review: evicts, unsafe: true,
			want: []string{"unsafe   eviction: keys are evicted", "1 passed", "UNSAFE SETTING: eviction"},
		},
		"unsafe setting in JSON": {
			review: evicts, asJSON: true, unsafe: true,
			want: []string{`"findings":[{"topic":"eviction","severity":"unsafe"`, `"unsafe":true`},
		},
		"failed review": {
			review: fixedReview{err: errors.New("denied\x1b[2J")},
			want:   []string{"warning  review:", "denied", "No safety violation found."},
		},
		"repeated check": {
			result: conformance.Result{Row: "blip", Clause: "The rule.", Retries: 1, Seen: "attempt 1 failed: too late"},
			want:   []string{"blip\n    seen:   attempt 1 failed: too late", "1 passed", "Repeated after a stall"},
		},
		"skip for the server": {
			result: conformance.Result{Row: "crash", Outcome: conformance.Skipped, Needs: "Server.Crash"},
			want:   []string{"skipped    1/", "crash (needs control of the server)"},
		},
		"skip for records": {
			result: conformance.Result{Row: "record-fence", Outcome: conformance.Skipped, Needs: "Records"},
			want:   []string{"record-fence (could create a table"},
		},
		"skip for the backend": {
			result: conformance.Result{Row: "wake", Outcome: conformance.Skipped, Seen: "Capabilities.Notifies is false"},
			want:   []string{"wake (not applicable to this backend)"},
		},
		"inconclusive check": {
			result: conformance.Result{Row: "race", Outcome: conformance.Skipped, Seen: "not exercised: too slow"},
			want:   []string{"race (inconclusive in this run)"},
		},
		"partial check": {
			result: conformance.Result{Row: "tokens", Needs: "SeedToken"},
			want:   []string{"1 passed, 0 failed, 0 skipped", "part of tokens (needs control of the server)"},
		},
		"warning": {
			result: conformance.Result{Row: "load", Warning: "too many requests"},
			want:   []string{"warning    1/", "load\n    too many requests", "1 passed"},
		},
		"warning in JSON": {
			result: conformance.Result{Row: "load", Warning: "too many requests"}, asJSON: true,
			want: []string{`"outcome":"passed"`, `"warning":"too many requests"`},
		},
		"violation": {
			result: overlap, unsafe: true,
			want: []string{"FAILED", "clause: The rule.", "seen:", "1 failed", "SAFETY VIOLATION", "exclusion: hang"},
		},
		"violation in JSON": {
			result: overlap, asJSON: true, unsafe: true,
			want: []string{`"class":"exclusion"`, `"findings":[]`, `"unsafe":true`},
		},
	} {
		t.Run(name, func(t *testing.T) {
			out, err := os.Create(filepath.Join(t.TempDir(), "out"))
			if err != nil {
				t.Fatal(err)
			}
			defer out.Close()
			p := &report{out: out, asJSON: c.asJSON}
			_ = p.review(t.Context(), c.review)
			p.add(c.result)
			if err := p.summary(locker.Capabilities{}); err != nil || p.unsafe() != c.unsafe {
				t.Errorf("got error %v and unsafe %t, want nil and %t", err, p.unsafe(), c.unsafe)
			}
			text, err := os.ReadFile(out.Name())
			rest := string(text)
			if err != nil || strings.Contains(rest, "\x1b") {
				t.Fatalf("got %q, %v; want text without escape sequences", text, err)
			}
			for _, want := range c.want {
				var found bool
				if _, rest, found = strings.Cut(rest, want); !found {
					t.Fatalf("%q is missing or out of order in:\n%s", want, text)
				}
			}
		})
	}
}
