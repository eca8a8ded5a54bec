// Package conformance checks that a locker.Locker keeps its contract, also when the network fails, processes stop and
// the server dies. A backend's test is one call:
//
//	func TestConformance(t *testing.T) {
//		conformance.Run(t, conformance.Harness{
//			TTL: time.Second,
//			Open: func(ctx context.Context, net *conformance.Network) (locker.Locker, error) {
//				return mybackend.New(ctx, mybackend.Options{Dial: net.DialContext})
//			},
//		})
//	}
//
// Each property is a row with a stable name, which is also the name of its subtest. A row that fails prints the clause
// of the contract that was broken, the line that saw it, and what was seen. [Check] does the same without a test.
// One that fails while somebody sets the machine's wall clock is run again: servers go by it, so that this looks like a lock that ends early.
package conformance

import (
	"context"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance/internal/checks"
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

// Run runs each check as a subtest of t, such as TestConformance/exclusive. The type of t, normally
// *testing.T, is a parameter so that programs that call Check do not link package testing.
func Run[T TestingT[T]](t T, h Harness) {
	t.Helper()
	checks.Run(t, h.internal())
}

// Check runs every check and calls report with each result, one at a time. The error names the
// checks that failed, or says why the suite could not start.
func Check(ctx context.Context, h Harness, report func(Result)) error {
	return checks.Check(ctx, h.internal(), func(r checks.Result) { report(newResult(r)) })
}

// Serve is the main function of the process that Harness.Process starts. It opens a Locker with
// open, normally Harness.Open, and executes the suite's commands from standard input until that
// ends. It replies on standard output.
func Serve(ctx context.Context, open func(context.Context, *Network) (locker.Locker, error)) error {
	return checks.Serve(ctx, opener(open))
}
