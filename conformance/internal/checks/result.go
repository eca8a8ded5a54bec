package checks

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// Outcome says how a check ended.
type Outcome uint8

// The outcomes, from best to worst.
const (
	Passed Outcome = iota
	Skipped
	Failed
)

// String returns the name of the outcome in lower case.
func (o Outcome) String() string {
	return [...]string{"passed", "skipped", "failed"}[o]
}

// Result mirrors conformance.Result, which documents the fields.
type Result struct {
	Name, Clause, Source string
	Outcome              Outcome
	Class                Class
	Seen, Needs          string
	Took, Watched        time.Duration
	Retries              int
	Warning              string

	firstFailure string // with its source lines
	firstMessage string
	timing       bool // the check failed in a way that a stalled machine can cause
	overstayed   bool // a key was not freed in time
	effort       effort
}

// notExercised reports whether the check applies to the backend, but was skipped because it saw too little.
func (r Result) notExercised() bool {
	return r.Outcome == Skipped && strings.Contains(r.Seen, "not exercised")
}

// String formats the result for a test log.
func (r Result) String() string {
	seen := strings.ReplaceAll(strings.TrimRight(r.Seen, "\n"), "\n", "\n\t")
	if r.Warning != "" {
		var strict string
		if field := strictField(r.Name); field != "" {
			strict = fmt.Sprintf(" (Harness.%s makes it a failure)", field)
		}
		return fmt.Sprintf("%s passed with a warning%s\n\tclause: %s\n\tseen:   %s", r.Name, strict, r.Clause, seen)
	}
	if r.Outcome != Failed {
		return fmt.Sprintf("%s %v: %s", r.Name, r.Outcome, seen)
	}
	return fmt.Sprintf("%s failed after %v\n\tclause: %s\n\tsource: %s\n\tseen:   %s",
		r.Name, r.Took.Round(time.Millisecond), r.Clause, r.Source, seen)
}

// strictField returns the Harness field that turns a check's warning into a failure, or "".
func strictField(check string) string {
	switch {
	case strings.HasPrefix(check, "load-"):
		return "StrictLoad"
	case strings.HasPrefix(check, "routine-"):
		return "StrictRoutine"
	case check == "release-after-break":
		return "StrictRelease"
	}
	return ""
}

// Summarize gives the verdict, the failed checks by class, and what was not checked.
func Summarize(results []Result) string {
	var worst Class
	var watched time.Duration
	var retried, warnings []string
	failed := make(map[Class][]string)
	unchecked := make(map[string][]string) // by reason
	for _, r := range results {
		watched = max(watched, r.Watched)
		if r.Retries > 0 {
			retried = append(retried, r.Name)
		}
		if r.Warning != "" {
			warnings = append(warnings, fmt.Sprintf("Warning: %s: %s", r.Name, r.Warning))
		}
		switch {
		case r.Outcome == Failed:
			worst = max(worst, r.Class)
			failed[r.Class] = append(failed[r.Class], r.Name)
		case r.Needs != "":
			if r.Outcome == Passed {
				r.Name = "part of " + r.Name
			}
			first, _, _ := strings.Cut(r.Needs, ", ")
			unchecked["needs Harness."+first] = append(unchecked["needs Harness."+first], r.Name)
		case r.Outcome == Skipped:
			seen := strings.TrimSpace(r.Seen)
			reason := seen[strings.LastIndex(seen, "\n")+1:]
			unchecked[reason] = append(unchecked[reason], r.Name)
		}
	}
	lines := []string{verdict(worst, results)}
	for class := Exclusion; class >= Hygiene; class-- {
		if names := failed[class]; len(names) > 0 {
			lines = append(lines, fmt.Sprintf("  %v: %s", class, listNames(names)))
		}
	}
	slices.Sort(warnings)
	lines = append(lines, warnings...)
	if watched > 0 {
		lines = append(lines, fmt.Sprintf("Leases were watched for %v. Only a longer soak finds a server that "+
			"drops a lease or an unused key's token later.", watched.Round(time.Second)))
	}
	if len(retried) > 0 {
		lines = append(lines, "Repeated after a stall or a clock change: "+listNames(retried))
	}
	if len(unchecked) > 0 {
		lines = append(lines, "Not checked:")
	}
	for _, reason := range slices.Sorted(maps.Keys(unchecked)) {
		lines = append(lines, fmt.Sprintf("  %s (%s)", listNames(unchecked[reason]), reason))
	}
	if onlyLivenessFailed(results) {
		lines = append(lines, "Only liveness checks failed, which a slow server can cause too. A bug also fails when checks "+
			"run one at a time. If they always pass then, lower Harness.AtOnce or raise Harness.TTL.")
	}
	return strings.Join(lines, "\n")
}

// onlyLivenessFailed reports whether checks have failed, and all with the class Liveness.
func onlyLivenessFailed(results []Result) bool {
	other := func(r Result) bool { return r.Outcome == Failed && r.Class != Liveness }
	return len(named(results, Failed)) > 0 && !slices.ContainsFunc(results, other)
}

func verdict(worst Class, results []Result) string {
	switch {
	case worst == Exclusion:
		return "SAFETY VIOLATION: two clients can hold the same lock."
	case worst == Fencing:
		return "SAFETY VIOLATION: fencing tokens are unreliable."
	case len(named(results, Passed)) == 0:
		return "No verdict on safety: no check passed."
	case worst != 0:
		return "No safety violation found, but a failed check may have stopped before finding one."
	}
	return "No safety violation found."
}

// named returns the names of the checks with the given outcome.
func named(results []Result, outcome Outcome) (names []string) {
	for _, r := range results {
		if r.Outcome == outcome {
			names = append(names, r.Name)
		}
	}
	return names
}

func listNames(names []string) string {
	const most, sample = 8, 4
	slices.Sort(names)
	if len(names) > most {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:sample], ", "), len(names)-sample)
	}
	return strings.Join(names, ", ")
}
