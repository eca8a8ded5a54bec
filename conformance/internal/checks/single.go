package checks

import (
	"context"
	"fmt"
	"slices"
)

// Names returns the names of all checks.
func Names() (names []string) {
	for _, c := range allChecks() {
		names = append(names, c.name)
	}
	return names
}

// RunOne runs the named check by itself, without the preflight.
func RunOne(ctx context.Context, h Harness, name string) (result Result, err error) {
	i := slices.Index(Names(), name)
	if i < 0 {
		return Result{}, fmt.Errorf("conformance: no check is named %q", name)
	}
	s, err := newSuite(ctx, h)
	if err != nil {
		return Result{}, err
	}
	s.runChecks(ctx, allChecks()[i:i+1], func(r Result) { result = r })
	return result, nil
}
