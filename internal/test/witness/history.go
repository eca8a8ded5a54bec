package witness

import (
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"
)

// call is one attempt to lock some keys. Times count from the start of the run.
type call struct {
	client  int
	keys    []string
	permits int // 1 for a plain lock
	shared  bool
	how     string // for the report

	start, end time.Duration
	refusal    error // nil unless the call ended in ErrHeld, or its wait ran out
}

// hold is the time for which a lock may have kept others out.
type hold struct {
	client int
	key    string // with its slot
	shared bool

	start, end time.Duration
	// endInClient is later than end if another process broke a lock that is renewed. Its own Client
	// still counts it as the holder until it learns of the loss.
	endInClient time.Duration
}

// history records the calls and holds of a run.
type history struct {
	mu       sync.Mutex
	calls    []call
	holds    []hold
	failures []error
}

func (h *history) addCall(c call) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.calls = append(h.calls, c)
}

func (h *history) addHold(held hold) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.holds = append(h.holds, held)
}

func (h *history) addFailure(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.failures = append(h.failures, err)
}

// Report is the result of a run.
type Report struct {
	Calls, Refusals int
	// False describes each refusal that has no witness.
	False []string
	// Failures holds all other errors. On a real clock, a busy machine can cause them.
	Failures []error
}

// judge looks for a witness in the last window of each refused call.
func (h *history) judge(window time.Duration) Report {
	report := Report{Calls: len(h.calls), Failures: h.failures}
	for i, c := range h.calls {
		if c.refusal == nil {
			continue
		}
		report.Refusals++
		from := c.end - window
		explained := slices.ContainsFunc(c.keys, func(key string) bool {
			return h.freeSlots(c, key, from) <= h.rivals(i, key, from)
		})
		if !explained {
			report.False = append(report.False, fmt.Sprintf(
				"client %d asked for %q (%s) at %v, and nobody held it or waited in the %v before this refusal at %v: %v",
				c.client, c.keys, c.how, c.start, window, c.end, c.refusal))
		}
	}
	return report
}

// freeSlots counts the slots of key that no lock kept from c between from and the end of c.
func (h *history) freeSlots(c call, key string, from time.Duration) (free int) {
	for slot := range c.permits {
		name := key
		if slot > 0 {
			name += "#slot" + strconv.Itoa(slot)
		}
		taken := slices.ContainsFunc(h.holds, func(held hold) bool {
			end := held.end
			if held.client == c.client {
				end = held.endInClient
			}
			conflicts := held.key == name && (!held.shared || !c.shared)
			return conflicts && held.start <= c.end && end >= from
		})
		if !taken {
			free++
		}
	}
	return free
}

// rivals counts the other calls that competed with call i for key between from and its end.
func (h *history) rivals(i int, key string, from time.Duration) (n int) {
	c := h.calls[i]
	for j, other := range h.calls {
		conflicts := slices.Contains(other.keys, key) && (!other.shared || !c.shared)
		if j != i && conflicts && other.start <= c.end && other.end >= from {
			n++
		}
	}
	return n
}
