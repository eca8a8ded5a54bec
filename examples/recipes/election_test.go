//go:build election

// The build tag keeps client-go's clientset, which takes minutes to compile, out of ordinary runs:
//
//	LOCKER_TEST_LONG=1 go -C examples/recipes test -tags election -run '^$' -bench Election -benchtime 1x

package recipes_test

import (
	"context"
	"crypto/rand"
	mathrand "math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	coordination "k8s.io/client-go/kubernetes/typed/coordination/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/leaderelection"
	"k8s.io/client-go/tools/leaderelection/resourcelock"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
	"github.com/locker/locker/examples/recipes"
	"github.com/locker/locker/internal/test/servertest"
)

// These are the defaults of Kubernetes' own controllers. The lease is also locker's default TTL.
const (
	leaseLength   = 15 * time.Second
	renewDeadline = 10 * time.Second
	retryPeriod   = 2 * time.Second
)

// A campaign runs for key until ctx is done, and then resigns. It calls elected when it leads.
type campaign func(ctx context.Context, config *rest.Config, key string, elected func()) error

func lockerCampaign(ctx context.Context, config *rest.Config, key string, elected func()) error {
	backend, err := recipes.KubernetesBackend(ctx, config, "default")
	if err != nil {
		return err
	}
	defer backend.Close()
	client, err := locker.New(backend, locker.WithTTL(leaseLength))
	if err != nil {
		return err
	}
	defer client.Close()
	return client.Lead(ctx, key, func(ctx context.Context, _ *locker.Lock) error {
		elected()
		<-ctx.Done()
		return nil
	})
}

func clientGoCampaign(ctx context.Context, config *rest.Config, key string, elected func()) error {
	client, err := coordination.NewForConfig(config)
	if err != nil {
		return err
	}
	leaderelection.RunOrDie(ctx, leaderelection.LeaderElectionConfig{
		Lock: &resourcelock.LeaseLock{
			LeaseMeta:  metav1.ObjectMeta{Namespace: "default", Name: key},
			Client:     client,
			LockConfig: resourcelock.ResourceLockConfig{Identity: rand.Text()},
		},
		LeaseDuration: leaseLength, RenewDeadline: renewDeadline, RetryPeriod: retryPeriod, ReleaseOnCancel: true,
		Callbacks: leaderelection.LeaderCallbacks{
			OnStartedLeading: func(context.Context) { elected() },
			OnStoppedLeading: func() {},
		},
	})
	return nil
}

// candidate is one campaign behind a 2 ms round trip.
type candidate struct {
	network  *conformance.Network
	requests atomic.Int64
	elected  chan time.Time
	resign   context.CancelFunc
}

type roundTripFunc func(*http.Request) (*http.Response, error)

func (f roundTripFunc) RoundTrip(req *http.Request) (*http.Response, error) { return f(req) }

func startCandidate(b *testing.B, server *servertest.KubeServer, run campaign, key string) *candidate {
	ctx, resign := context.WithCancel(b.Context())
	c := &candidate{network: conformance.NewNetwork(), elected: make(chan time.Time, 1), resign: resign}
	c.network.Delay(time.Millisecond, time.Millisecond)
	config := restConfig(b, server, c.network.DialContext)
	config.Wrap(func(next http.RoundTripper) http.RoundTripper {
		return roundTripFunc(func(req *http.Request) (*http.Response, error) {
			c.requests.Add(1)
			return next.RoundTrip(req)
		})
	})
	var running sync.WaitGroup
	running.Go(func() {
		defer c.network.Close()
		if err := run(ctx, config, key, sync.OnceFunc(func() { c.elected <- time.Now() })); err != nil && ctx.Err() == nil {
			b.Error(err)
		}
	})
	b.Cleanup(running.Wait)
	return c
}

func (c *candidate) await(b *testing.B) time.Time {
	select {
	case at := <-c.elected:
		return at
	case <-time.After(4 * leaseLength):
		b.Error("no leader was elected")
		return time.Now()
	}
}

// BenchmarkElection reports medians of independent elections, each with a leader and a standby.
func BenchmarkElection(b *testing.B) {
	const elections, idle = 9, time.Minute
	server := servertest.Kubernetes(b)
	var mu sync.Mutex
	samples := make(map[string][]float64)
	var all sync.WaitGroup
	for name, run := range map[string]campaign{"locker": lockerCampaign, "client-go": clientGoCampaign} {
		for i := range 2 * elections {
			all.Go(func() {
				time.Sleep(mathrand.N(leaseLength))
				key := "election-" + strings.ToLower(rand.Text())
				leader := startCandidate(b, server, run, key)
				leader.await(b)
				standby := startCandidate(b, server, run, key)
				time.Sleep(retryPeriod + mathrand.N(leaseLength)) // to end the term at a random phase
				before := standby.requests.Load()
				time.Sleep(idle)
				requests := standby.requests.Load() - before

				ended, how := time.Now(), "resign"
				if i%2 == 0 {
					leader.resign()
				} else {
					how = "kill"
					leader.network.Cut()
				}
				took := standby.await(b).Sub(ended)
				mu.Lock()
				defer mu.Unlock()
				samples[name+"-"+how+"-ms"] = append(samples[name+"-"+how+"-ms"], took.Seconds()*1000)
				samples[name+"-idle-requests/min"] = append(samples[name+"-idle-requests/min"], float64(requests))
			})
		}
	}
	all.Wait()
	for unit, values := range samples {
		slices.Sort(values)
		b.ReportMetric(values[len(values)/2], unit)
		b.Logf("%s: %.0f", unit, values)
	}
}
