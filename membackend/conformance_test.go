package membackend_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/membackend"
)

// quickChecks are the checks that run in every tier. They do not wait for leases to expire.
const quickChecks = `^(exclusive.*|tokens-increase|held-is-known|handover|break|list|readers-(exclusion|release|queue|inspect|break)|no-leftovers)$`

// TestConformance has no child processes and no server to restart, because a Store lives in one
// process. The conformance package's own tests run those checks on a Store behind a server.
func TestConformance(t *testing.T) {
	t.Parallel()
	store := membackend.NewStore()
	conformance.Run(servertest.Short(t, quickChecks), conformance.Harness{
		AtOnce:        16,
		StrictLoad:    true,
		StrictRelease: true,
		Records:       true,
		TTL:           time.Second,
		Open: func(_ context.Context, net *conformance.Network) (locker.Locker, error) {
			return net.Wrap(store.Locker()), nil
		},
		Expire: func(_ context.Context, lease locker.Lease) error {
			if !store.Expire(lease.Key) {
				return errors.New("nobody held it")
			}
			return nil
		},
		Server: conformance.Server{
			RefuseWrites: func(context.Context) error { store.SetAvailable(false); return nil },
			AcceptWrites: func(context.Context) error { store.SetAvailable(true); return nil },
		},
		Leftovers: func(context.Context) (all, immortal []string, err error) {
			for _, h := range store.Holdings() {
				all = append(all, h.Key)
			}
			return all, nil, nil
		},
	})
}
