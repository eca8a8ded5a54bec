package faultnet

import (
	"slices"
	"testing"
)

func TestObserveReportsFaultsInOrder(t *testing.T) {
	t.Parallel()
	n := newNetwork(t)
	var got []string
	n.Observe(func(event string) { got = append(got, event) })
	n.Cut()
	n.Reset()
	n.Heal()
	if want := []string{"network cut", "connections reset", "network healed"}; !slices.Equal(got, want) {
		t.Errorf("events = %q, want %q", got, want)
	}
}
