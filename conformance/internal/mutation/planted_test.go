//go:build unix

package mutation

import (
	"context"
	"errors"
	"io"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance/internal/checks"
	"github.com/locker/locker/internal/test/faketime"
)

// These bugs need the protocol of a harness in this package. Mutation found each of them first.
func TestPlantedBugsAreCaught(t *testing.T) {
	truncated := func(err error) bool { return errors.Is(err, io.ErrUnexpectedEOF) }
	badGateway := func(err error) bool { return strings.Contains(err.Error(), "502 Bad Gateway") }
	for _, planted := range []struct {
		name, harness, check string
		plant                func(locker.Locker) locker.Locker
		want                 checks.Class
	}{
		{"a truncated reply is a grant", "http", "errors-are-not-answers", grantsAfter(truncated), checks.Exclusion},
		{"an error page is a grant", "http", "errors-are-not-answers", grantsAfter(badGateway), checks.Exclusion},
		{"Extend restores an old token", "cas", "acquire-is-idempotent", restoresTokens, checks.Fencing},
	} {
		t.Run(planted.name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				h := harnesses[planted.harness](t)
				h.TTL, h.Frugal, h.Artifacts = time.Second, true, t.TempDir()
				open := h.Open
				h.Open = func(ctx context.Context, net *checks.Network) (locker.Locker, error) {
					l, err := open(ctx, net)
					return planted.plant(l), err
				}
				result, err := checks.RunOne(t.Context(), h, planted.check)
				if err != nil || result.Outcome != checks.Failed || result.Class != planted.want {
					t.Errorf("got %v, %v; want a failure of class %v", result, err, planted.want)
				}
			})
		})
	}
}

// credulous returns a lease in place of some errors of Acquire.
type credulous struct {
	locker.Locker
	ignores func(error) bool
}

func grantsAfter(ignores func(error) bool) func(locker.Locker) locker.Locker {
	return func(l locker.Locker) locker.Locker { return credulous{l, ignores} }
}

func (c credulous) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	start := time.Now()
	lease, err := c.Locker.Acquire(ctx, req)
	if err != nil && c.ignores(err) {
		return locker.Lease{Key: req.Key, ID: req.ID, Holder: req.Holder, TTL: req.TTL, Start: start}, nil
	}
	return lease, err
}

// tokenRestorer extends the latest lease of a request, but stores the token that its caller has passed.
type tokenRestorer struct {
	locker.Locker
	latest sync.Map // leases by ID
}

func restoresTokens(l locker.Locker) locker.Locker { return &tokenRestorer{Locker: l} }

func (r *tokenRestorer) Unwrap() locker.Locker { return r.Locker }

func (r *tokenRestorer) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	lease, err := r.Locker.Acquire(ctx, req)
	if err == nil {
		r.latest.Store(req.ID, lease)
	}
	return lease, err
}

func (r *tokenRestorer) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	if latest, ok := r.latest.Load(lease.ID); ok {
		lease.State = latest.(locker.Lease).State
	}
	return r.Locker.Extend(ctx, lease)
}
