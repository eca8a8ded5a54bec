package rpc

import (
	"slices"
	"testing"
)

func TestBatchWeighsWhatItSends(t *testing.T) {
	const whenJoining = 10
	for now, want := range map[int]int{1: 2 * whenJoining, 30: 2 * 30} {
		weight := whenJoining
		b := &Batcher[string, string]{Weight: func(string) int { return weight }}
		first := &part[string, string]{ops: []string{"first"}, weight: weight}
		b.open = &batch[string, string]{parts: []*part[string, string]{first}, size: weight}
		b.abandon(b.join([]string{"abandoned"}, 100))
		b.join([]string{"last"}, 100)

		weight = now
		ops, got := b.seal(b.open)
		if !slices.Equal(ops, []string{"first", "last"}) || got != want {
			t.Errorf("at a weight of %d, the batch has %q and weighs %d, want two operations and %d", now, ops, got, want)
		}
	}
}
