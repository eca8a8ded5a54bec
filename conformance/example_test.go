package conformance_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
	"github.com/locker/locker/membackend"
)

// harness is that of the memory backend: each Locker is a client of one store.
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

// A program checks the server that it is going to use.
func ExampleCheck() {
	var summary conformance.Summary
	err := conformance.Check(context.Background(), harness(), func(r conformance.Result) {
		summary = append(summary, r)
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

// Faults can be injected into a program's own tests, too.
func ExampleNetwork() {
	net := conformance.NewNetwork()
	defer net.Close()
	client, err := locker.New(net.Wrap(membackend.New()), locker.WithTTL(200*time.Millisecond))
	if err != nil {
		fmt.Println(err)
		return
	}
	defer client.Close()
	err = client.Do(context.Background(), "invoice/42", func(ctx context.Context, _ *locker.Lock) error {
		net.Cut()
		<-ctx.Done() // the work is told
		net.Heal()
		return nil
	})
	fmt.Println("lost:", errors.Is(err, locker.ErrLost))
	// Output: lost: true
}
