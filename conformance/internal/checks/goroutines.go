package checks

import (
	"fmt"
	"runtime/pprof"
	"slices"
	"strings"
	"time"
)

// labelKey is the profiler label that a check's goroutines carry.
const labelKey = "conformance"

// maxDump is the maximum length of a goroutine dump, in bytes.
const maxDump = 8000

// stacksOf returns the stacks with a check's label. Each starts with the number of goroutines that
// share it.
func stacksOf(id string) (stacks []string) {
	var profile strings.Builder
	if err := pprof.Lookup("goroutine").WriteTo(&profile, 1); err != nil {
		return []string{"no goroutine profile: " + err.Error()}
	}
	for stack := range strings.SplitSeq(profile.String(), "\n\n") {
		if strings.Contains(stack, `"`+labelKey+`":"`+id+`"`) {
			stacks = append(stacks, stack)
		}
	}
	return stacks
}

// goroutineCount is the number of goroutines with a check's label.
func goroutineCount(id string) int { return countGoroutines(stacksOf(id)) }

// backendGoroutines is goroutineCount without the goroutines of the Network.
func backendGoroutines(id string) int {
	return countGoroutines(slices.DeleteFunc(stacksOf(id), func(stack string) bool {
		return strings.Contains(stack, "faultnet.(*conn).pump") || strings.Contains(stack, "faultnet.(*call).serve")
	}))
}

func countGoroutines(stacks []string) (count int) {
	for _, stack := range stacks {
		n := 0
		for line := range strings.Lines(stack) { // the first line may be the profile's header
			if _, err := fmt.Sscanf(line, "%d @", &n); err == nil {
				break
			}
		}
		count += n
	}
	return count
}

// goroutinesOf returns a truncated dump of the goroutines with a check's label.
func goroutinesOf(id string) string {
	text := strings.Join(stacksOf(id), "\n\n")
	if len(text) > maxDump {
		text = text[:maxDump] + "\n..."
	}
	return text
}

// leaked waits for a check's goroutines to end, and returns those that do not.
func leaked(id string, within time.Duration) string {
	deadline := time.Now().Add(within)
	pause := time.NewTimer(0)
	defer pause.Stop()
	for d := time.Millisecond; ; d = min(2*d, 100*time.Millisecond) {
		left := goroutinesOf(id)
		if left == "" || time.Now().After(deadline) {
			return left
		}
		pause.Reset(d)
		<-pause.C
	}
}
