package backend

import (
	"context"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/builtin"
)

// Register is [locker.Register] for this module's backends. A program may register the same scheme, and
// its function is then used instead.
func Register(scheme string, open func(context.Context, locker.Config) (locker.Locker, error)) {
	builtin.Openers.Store(scheme, open)
}
