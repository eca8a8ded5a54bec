//go:build format1

package peer

import (
	"context"
	"errors"

	"github.com/locker/locker"
)

// The first release has no permits and no table locks.

func withPermits(int) locker.Option { panic(errors.ErrUnsupported) }

func swapSQL(context.Context, string, string, Request) (string, error) {
	return "", errors.ErrUnsupported
}
