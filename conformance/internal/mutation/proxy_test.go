//go:build unix

package mutation

import (
	"context"
	"crypto/rand"
	"iter"
	"strings"
	"sync"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance/internal/checks"
	"github.com/locker/locker/internal/test/faketime"
)

func TestProxyErrorsAreNotAnswers(t *testing.T) {
	for _, test := range []struct {
		method, status string // the method takes that status for an answer
		want           checks.Outcome
		seen           string
	}{
		{method: "none", want: checks.Passed},
		{"Inspect", "502", checks.Failed, "Inspect of a held key returned no error"},
		{"List", "502", checks.Failed, "List of a held key returned no error"},
		{"Extend", "502", checks.Failed, "Extend of a held lease returned"},
		{"Extend", "404", checks.Passed, "Extend of a held lease took a proxy's 404"},
		{"Inspect", "404", checks.Passed, "Inspect of a held key took a proxy's 404"},
		{"List", "404", checks.Passed, "List of a held key took a proxy's 404"},
	} {
		t.Run(test.method+test.status, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				keys := new(sync.Map)
				h := wrapped(t, "http", func(l locker.Locker) locker.Locker { return trustsProxy{l, keys, test.method, test.status} })
				result, err := checks.RunOne(t.Context(), h, "errors-are-not-answers")
				warned := result.Warning != ""
				if err != nil || result.Outcome != test.want || !strings.Contains(result.Seen, test.seen) || warned != (test.status == "404") {
					t.Errorf("got %v, %v; want %v with %q", result, err, test.want, test.seen)
				}
			})
		})
	}
}

// trustsProxy takes an HTTP status for an answer in one method. The server cannot inspect or list, so
// those methods send another request, and then report every key that was ever granted.
type trustsProxy struct {
	locker.Locker
	granted        *sync.Map // a set of keys
	method, status string
}

func (p trustsProxy) trusts(method string, err error) bool {
	return method == p.method && err != nil && strings.Contains(err.Error(), "response "+p.status)
}

func (p trustsProxy) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	p.granted.Store(req.Key, nil)
	return p.Locker.Acquire(ctx, req)
}

func (p trustsProxy) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	lease, err := p.Locker.Extend(ctx, lease)
	if p.trusts("Extend", err) {
		err = locker.ErrLost
	}
	return lease, err
}

func (p trustsProxy) request(ctx context.Context) error {
	return p.Release(ctx, locker.Lease{Key: "unused", ID: rand.Text()})
}

func (p trustsProxy) Inspect(ctx context.Context, key string) (locker.Holding, error) {
	err := p.request(ctx)
	if _, held := p.granted.Load(key); !held || p.trusts("Inspect", err) {
		return locker.Holding{Key: key}, nil
	}
	return locker.Holding{Key: key, Token: 1}, err
}

func (p trustsProxy) List(ctx context.Context) iter.Seq2[locker.Holding, error] {
	return func(yield func(locker.Holding, error) bool) {
		err := p.request(ctx)
		if p.trusts("List", err) {
			return
		}
		for key := range p.granted.Range {
			if !yield(locker.Holding{Key: key.(string), Token: 1}, err) {
				return
			}
		}
	}
}
