package recipes_test

import (
	"crypto/rand"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
	_ "github.com/locker/locker/etcdbackend"
	"github.com/locker/locker/internal/test/servertest"
	_ "github.com/locker/locker/sqlbackend/postgres"
)

// fleetTTL is the default TTL of a fleet's Clients. etcd grants no less than 2 s.
const fleetTTL = 3 * time.Second

// A lockServer is a backend on a real server.
type lockServer struct {
	name     string
	url      string
	handover bool
}

func startLockServers(t *testing.T) []lockServer {
	t.Helper()
	postgres := servertest.Postgres(t, servertest.PostgresOptions{Private: true, Args: []string{"-c", "max_connections=200"}}).URL
	return []lockServer{
		{name: "redis", url: servertest.Redis(t, servertest.RedisOptions{Private: true}).URL, handover: true},
		{name: "etcd", url: servertest.Etcd(t, servertest.EtcdOptions{Private: true}).URL, handover: true},
		{name: "advisory", url: postgres},
		{name: "table", url: strings.Replace(postgres, "postgres://", "postgres+table://", 1), handover: true},
	}
}

// A fleet is the processes that compete for one key.
type fleet struct {
	lockServer
	t   *testing.T
	key string
}

// A process is a Client behind a network of its own.
type process struct {
	*locker.Client
	network *conformance.Network
}

func (f fleet) start() process {
	f.t.Helper()
	network := conformance.NewNetwork()
	backend, err := locker.OpenLocker(f.t.Context(), f.url, locker.Config{Dial: network.DialContext})
	must(f.t, err)
	client, err := locker.New(backend, locker.WithTTL(fleetTTL))
	must(f.t, err)
	f.t.Cleanup(func() {
		network.Heal()
		_ = errors.Join(client.Close(), backend.Close(), network.Close()) // its locks may be gone
	})
	return process{client, network}
}

// kill makes the server see what it would if the process died.
func (p process) kill() {
	p.network.Cut()
	p.network.Reset()
}

// holder returns the holder of the key, as a new process sees it.
func (f fleet) holder() locker.Holding {
	f.t.Helper()
	p := f.start()
	held, err := p.Inspect(f.t.Context(), f.key)
	must(f.t, err)
	return held
}

// revoke makes the holder of the key lose it.
func (f fleet) revoke() {
	f.t.Helper()
	must(f.t, f.start().Break(f.t.Context(), f.key, f.holder().Token))
}

// A fault is an event that an adapter of type A must get through. Play returns the harm that it has seen.
type fault[A any] struct {
	name          string
	play          func(fleet, A) error
	needsHandover bool

	// If harm is set, obvious is a plausible adapter that does that harm.
	obvious A
	harm    error
}

// playFaults plays each fault on each server, with the recipe and with the obvious adapter. The scenes mostly
// wait for TTLs, and t.Parallel would run only a few at once.
func playFaults[A any](t *testing.T, recipe A, faults []fault[A]) {
	t.Helper()
	servers := startLockServers(t)
	for _, f := range faults {
		var scenes sync.WaitGroup
		for _, server := range servers {
			if f.needsHandover && !server.handover {
				continue
			}
			play := func(version string, adapter A, want error) {
				t.Run(f.name+"/"+server.name+"/"+version, func(t *testing.T) {
					if err := f.play(fleet{server, t, rand.Text()}, adapter); !errors.Is(err, want) {
						t.Errorf("got %v, want %v", err, want)
					}
				})
			}
			scenes.Go(func() { play("recipe", recipe, nil) })
			if f.harm != nil {
				scenes.Go(func() { play("obvious", f.obvious, f.harm) })
			}
		}
		scenes.Wait()
	}
}

// These are the ways in which an adapter can do harm.
var (
	errTwoHolders = errors.New("two callers hold the key")
	errNeverFree  = errors.New("the key stays locked")
)

func wantIs(t *testing.T, err, target error) {
	t.Helper()
	if !errors.Is(err, target) {
		t.Errorf("got %v, want %v", err, target)
	}
}
