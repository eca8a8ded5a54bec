package compat

import (
	"context"
	"fmt"

	"github.com/locker/locker/internal/test/compat/sample"
)

// A guardedRead returns the value of a key, unless its guard refuses the token.
type guardedRead func(ctx context.Context, key string, token uint64) ([]byte, error)

// checkValue implements sample.Store.Guard for a guard that stores values.
func checkValue(read guardedRead) func(context.Context, uint64) error {
	return func(ctx context.Context, token uint64) error {
		value, err := read(ctx, sample.GuardKey, token)
		if err == nil && string(value) != sample.GuardValue {
			return fmt.Errorf("the guarded value is %q, want %q", value, sample.GuardValue)
		}
		return err
	}
}
