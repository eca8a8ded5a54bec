package conformance_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
	"github.com/locker/locker/filebackend"
	"github.com/locker/locker/membackend"
)

// harness returns a Harness for the memory backend. All of its Lockers share one store.
func harness() conformance.Harness {
	store := membackend.NewStore()
	return conformance.Harness{
		TTL: time.Second,
		Open: func(_ context.Context, net *conformance.Network) (locker.Locker, error) {
			return net.Wrap(store.Locker()), nil
		},
	}
}

// A backend's test is one call.
func ExampleRun() {
	testConformance := func(t *testing.T) { conformance.Run(t, harness()) }
	_ = testConformance
}

// Check runs the suite outside go test, for example to vet a server before using it.
func ExampleCheck() {
	var summary conformance.Summary
	err := conformance.Check(context.Background(), harness(), func(r conformance.Result) {
		summary = append(summary, r)
		fmt.Printf("%d of %d: %v\n", len(summary), conformance.Count(), r.Outcome)
	})
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Println(summary)
}

func ExampleSummary() {
	summary := conformance.Summary{
		{Row: "exclusive", Outcome: conformance.Passed},
		{Row: "handover", Outcome: conformance.Failed, Class: conformance.Liveness},
		{Row: "late-extend", Outcome: conformance.Failed, Class: conformance.Exclusion},
		{Row: "restart", Outcome: conformance.Skipped, Needs: "Server.Crash"},
	}
	fmt.Println(summary)
	fmt.Println("unsafe:", summary.Unsafe())
	// Output:
	// SAFETY VIOLATION: two clients can hold the same lock.
	//   exclusion: late-extend
	//   liveness: handover
	// Not checked:
	//   restart (needs Harness.Server.Crash)
	// unsafe: true
}

// A Network can also inject faults into an application's own tests.
func ExampleNetwork() {
	net := conformance.NewNetwork()
	defer net.Close()
	client, err := locker.New(net.Wrap(membackend.New()), locker.WithTTL(200*time.Millisecond))
	if err != nil {
		fmt.Println(err)
		return
	}
	defer client.Shutdown(context.Background())
	err = client.Do(context.Background(), "invoice/42", func(ctx context.Context, _ *locker.Lock) error {
		net.Cut()
		<-ctx.Done() // renewal fails, so ctx is canceled
		net.Heal()
		return nil
	})
	fmt.Println("lost:", errors.Is(err, locker.ErrLost))
	// Output: lost: true
}

// To let the suite pause and kill a holder, a program starts itself as a child that calls Serve.
// In a test binary, make that call from TestMain.
func ExampleServe() {
	ctx := context.Background()
	open := func(ctx context.Context, net *conformance.Network) (locker.Locker, error) {
		backend, err := filebackend.New(ctx, filepath.Join(os.TempDir(), "conformance-example"))
		if err != nil {
			return nil, err
		}
		return net.Wrap(backend), nil
	}
	if os.Getenv("CONFORMANCE_CHILD") != "" {
		if err := conformance.Serve(ctx, open); err != nil {
			log.Fatal(err)
		}
		return
	}

	h := conformance.Harness{
		Open: open,
		Process: func(ctx context.Context) *exec.Cmd {
			child := exec.CommandContext(ctx, os.Args[0])
			child.Env = append(os.Environ(), "CONFORMANCE_CHILD=1")
			return child
		},
	}
	if err := conformance.Check(ctx, h, func(r conformance.Result) { fmt.Println(r.Row, r.Outcome) }); err != nil {
		log.Fatal(err)
	}
}
