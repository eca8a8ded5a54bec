package checks

import (
	"context"
	"sync"
)

// TestingT is what Run needs of a *testing.T.
type TestingT[T any] interface {
	Run(name string, test func(T)) bool
	Context() context.Context
	Helper()
	Log(args ...any)
	Skip(args ...any)
	Error(args ...any)
	Fatal(args ...any)
}

// Run runs every check as a subtest of t, which is a *testing.T: TestConformance/exclusive. Its type is a parameter so
// that programs which call Check do not link package testing.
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
	run := func(r check) {
		t.Run(r.name, func(t T) {
			switch result := s.run(t.Context(), r); result.Outcome {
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
		work(checks, s.AtOnce, run)
	}()
	hurt(checks, run)
}

// working is held by the one suite of this test program that keeps the processors busy. Others may hurt their servers meanwhile.
var working sync.Mutex
