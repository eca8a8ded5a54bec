package checks

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/locker/locker/internal/shellword"
)

// TestingT is the part of *testing.T that Run uses.
type TestingT[T any] interface {
	Run(name string, test func(T)) bool
	Context() context.Context
	Helper()
	Log(args ...any)
	Skip(args ...any)
	Error(args ...any)
	Fatal(args ...any)
}

// Run implements conformance.Run.
func Run[T TestingT[T]](t T, h Harness) {
	t.Helper()
	s, err := newSuite(t.Context(), h)
	if err != nil {
		t.Fatal(err)
		return
	}
	runChecksAsTests(t, s, allChecks())
}

func runChecksAsTests[T TestingT[T]](t T, s *suite, checks []check) {
	t.Helper()
	var mu sync.Mutex
	results := s.preflight(t.Context(), checks)
	defer func() {
		t.Helper()
		summary := Summarize(results)
		if onlyLivenessFailed(results) {
			summary += "\nTo run one alone:\n  " + commandFor(testName(t), slices.Min(named(results, Failed)))
		}
		t.Log(fmt.Sprintf("%d passed, %d failed, %d skipped\n%s", len(named(results, Passed)),
			len(named(results, Failed)), len(named(results, Skipped)), summary))
	}()
	if results != nil {
		t.Error(results[0]) // Not in a subtest, which -run could filter out.
		return
	}
	run := func(r check) {
		t.Run(r.name, func(t T) {
			result := s.run(t.Context(), r)
			mu.Lock()
			results = append(results, result)
			mu.Unlock()
			if err := logDoubtful(s.caps.Backend, result); err != nil {
				t.Error(err)
			}
			switch result.Outcome {
			case Failed:
				t.Error(result)
			case Skipped:
				t.Skip(result)
			case Passed:
				if result.Seen != "" {
					t.Log(result)
				}
			}
		})
	}
	func() {
		working.Lock()
		defer working.Unlock()
		w := s.widthFor(testDeadline(t)) // only now, because another suite may have used up the time
		if w == hurried {
			t.Log(fmt.Sprintf("the test's deadline is near, so %d checks run at once; to avoid that, raise -timeout or set Harness.AtOnce", w.atOnce))
		}
		work(checks, w, run)
	}()
	disrupt(checks, run)
}

// testName returns the name of t, or the usual one if t does not tell it.
func testName[T TestingT[T]](t T) string {
	if test, ok := TestingT[T](t).(interface{ Name() string }); ok {
		return test.Name()
	}
	return "TestConformance"
}

// commandFor returns a command that runs one check of a test. It runs it several times, because some
// bugs strike only sometimes.
func commandFor(test, check string) string {
	pattern := "^" + strings.ReplaceAll(regexp.QuoteMeta(test+"/"+check), "/", "$/^") + "$"
	return "go test -count=5 -run " + shellword.Quote(pattern)
}

// repeatsVar names a file that collects the results of checks that were repeated or not exercised.
// Without -v, go test would show no trace of a check that failed and then passed, or that saw nothing.
const repeatsVar = "LOCKER_CONFORMANCE_REPEATS"

func logDoubtful(backend string, r Result) error {
	path := os.Getenv(repeatsVar)
	doubtful := r.Retries > 0 || r.notExercised()
	if path == "" || !doubtful {
		return nil
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		return fmt.Errorf("%s: %w", repeatsVar, err)
	}
	_, err = fmt.Fprintf(f, "%s: %v\n", backend, r)
	return errors.Join(err, f.Close())
}

// working lets one suite in a test binary use the CPUs at a time. Others may meanwhile run their
// disruptive checks, which mostly wait.
var working sync.Mutex

// Check implements conformance.Check.
func Check(ctx context.Context, h Harness, report func(Result)) error {
	s, err := newSuite(ctx, h)
	if err != nil {
		return err
	}
	checks := allChecks()
	results := s.preflight(ctx, checks)
	for _, r := range results {
		report(r)
	}
	if results == nil {
		s.runChecks(ctx, checks, func(r Result) {
			results = append(results, r)
			report(r)
		})
	}
	if failed := named(results, Failed); len(failed) > 0 {
		return fmt.Errorf("conformance: %d of %d checks failed: %s\n%s",
			len(failed), len(checks), strings.Join(failed, ", "), Summarize(results))
	}
	return ctx.Err()
}
