package checks

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
)

// offender describes the first call that no order of the history explains, after the calls on its
// key that led to it. It returns "" if the checker times out.
func (h *historian) offender() string {
	for _, history := range lockModel.Partition(h.ops) {
		result, info := porcupine.CheckOperationsVerbose(lockModel, history, 20*h.t.slack)
		if result == porcupine.Illegal {
			return describeUpTo(history, firstUnexplained(history, info.PartialLinearizations()[0]))
		}
	}
	return ""
}

// firstUnexplained returns the earliest call to return that is not in the longest of the valid
// orders. Each order lists indexes of history.
func firstUnexplained(history []porcupine.Operation, orders [][]int) porcupine.Operation {
	var longest []int
	for _, order := range orders {
		if len(order) > len(longest) {
			longest = order
		}
	}
	var rest []porcupine.Operation
	for i, op := range history {
		if !slices.Contains(longest, i) {
			rest = append(rest, op)
		}
	}
	return slices.MinFunc(rest, func(a, b porcupine.Operation) int { return cmp.Compare(a.Return, b.Return) })
}

// describeUpTo lists the last calls that began before the offender returned.
func describeUpTo(history []porcupine.Operation, offender porcupine.Operation) string {
	wrong := offender.Input.(operation)
	calls := slices.DeleteFunc(slices.Clone(history), func(op porcupine.Operation) bool {
		return op.Call > offender.Return || op.Input.(operation) == wrong
	})
	slices.SortStableFunc(calls, func(a, b porcupine.Operation) int { return cmp.Compare(a.Call, b.Call) })
	calls = append(calls[max(0, len(calls)+1-timelineLength):], offender)

	var b strings.Builder
	fmt.Fprintf(&b, "\nnothing explains the last of these calls on %q:", wrong.key)
	for _, op := range calls {
		called, returned := time.Duration(op.Call).Seconds(), time.Duration(op.Return).Seconds()
		fmt.Fprintf(&b, "\n%8.3fs to ", called)
		if op.Return == never {
			b.WriteString("the end")
		} else {
			fmt.Fprintf(&b, "%.3fs", returned)
		}
		fmt.Fprintf(&b, "  client %d: %v", op.ClientId+1, op.Input)
	}
	return b.String()
}
