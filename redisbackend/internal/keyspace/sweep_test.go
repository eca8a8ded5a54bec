package keyspace

import (
	"context"
	"testing"

	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/redisbackend/internal/transport"
)

func TestSweepsGoOnAfterAFailure(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		const want = 100
		ctx, cancel := context.WithTimeout(t.Context(), want*sweepInterval+sweepInterval/2)
		defer cancel()
		steps := 0
		s := Sweeper{Primaries: func(context.Context) ([]*transport.Node, error) {
			steps++
			return nil, transport.ErrTimeout
		}}
		s.Run(ctx, false)
		if steps != want {
			t.Errorf("%d sweeps, want %d", steps, want)
		}
	})
}
