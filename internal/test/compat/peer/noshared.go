//go:build noshared

package peer

import (
	"errors"

	"github.com/locker/locker"
)

// The first two releases have no shared locks.

func withShared() locker.Option { panic(errors.ErrUnsupported) }
