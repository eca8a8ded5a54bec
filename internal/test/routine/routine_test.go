package routine

import (
	"context"
	"flag"
	"net"
	"regexp"
	"slices"
	"sync"
	"testing"

	"github.com/redis/go-redis/v9/logging"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/servertest"
)

// A backend starts the servers of one kind of deployment.
type backend struct {
	name  string
	start func(t *testing.T, useTLS bool) *deployment
	quick bool // it also runs in the standard tier
	noTLS bool
}

var backends = []backend{
	{name: "redis", start: startRedis, quick: true},
	{name: "sentinel", start: startSentinel},
	{name: "cluster", start: startCluster},
	{name: "redlock", start: startRedlock},
	{name: "etcd", start: startEtcd},
	{name: "advisory", start: startAdvisory},
	{name: "postgres-table", start: startPostgresTable},
	{name: "pgbouncer-table", start: startPgBouncerTable, noTLS: true},
	{name: "mariadb-table", start: startMariaDBTable},
}

// knownFailures match the names of the cases that are skipped if they fail. Remove an entry with
// the fix.
var knownFailures []*regexp.Regexp

// dialFunc makes a client's connections.
type dialFunc = func(ctx context.Context, network, addr string) (net.Conn, error)

// A deployment is a set of running servers. An event does not apply if a field that it needs is zero.
type deployment struct {
	url string
	// rival is another process, which the events of a scene's network do not reach.
	rival    *locker.Client
	rivalNet *network
	// onOwnClient builds the backend as an application does that has a client already.
	onOwnClient func(t *testing.T, dial dialFunc) (ownClient, error)
	// forSlowServer returns a copy with the settings that the manual gives for replies that take seconds. It may be nil.
	forSlowServer func() *deployment

	endpoint string // the address of a server that the others can stand in for
	failing  string // the address of a server that answers only with errors
	// behindEndpoint is where endpoint leads if it is only a name, as of one of two load balancers.
	behindEndpoint string

	// Whether a silent connection is replaced, on a backend from a URL and on the application's client.
	urlTimesOut, ownTimesOut bool
	// ownAwaitsAll means that the application's client itself cannot connect while an endpoint is silent.
	ownAwaitsAll bool
	// ownPipelines means that the application's client has a separate pool for pipelines.
	ownPipelines bool
	// Whether calls get through a pause of all servers, and a moment in which all refuse connections.
	outlastsPause, outlastsRefusal bool

	reject     func(request []byte) (reply []byte) // a transient error in the server's protocol
	block      func(t *testing.T, key string)      // makes the record of a held lock unusable
	switchover action
	newToken   action // invalidates the clients' auth tokens
	rotate     action // changes the password that the application's client asks for
	reload     action
}

// ownClient is a backend on the application's client.
type ownClient struct {
	locker.Locker
	fillPool func() error // leaves several idle connections in the client's pool; may be nil

	fillPipelines func() error // does the same for its pool for pipelines
	sendPipeline  func() error // makes a call that the backend sends as a pipeline
}

// A subject is one way to use a deployment.
type subject struct {
	*deployment
	name string
	own  bool // the backend is built on the application's client
}

func TestRoutineEvents(t *testing.T) {
	logging.Disable() // go-redis reports every failed connection
	for _, b := range backends {
		t.Run(b.name, func(t *testing.T) {
			if !b.quick {
				servertest.Long(t)
			}
			t.Parallel()
			// The cases mostly wait, so they run at once and not as parallel tests, which are few.
			var both sync.WaitGroup
			both.Go(func() { t.Run("plain", func(t *testing.T) { playAll(t, b.start(t, false), events) }) })
			if !b.noTLS {
				both.Go(func() { t.Run("tls", func(t *testing.T) { playAll(t, b.start(t, true), eventsWithTLS()) }) })
			}
			both.Wait()
		})
	}
}

var allWithTLS = flag.Bool("all-with-tls", false, "also play with TLS the events in which it makes no difference")

func eventsWithTLS() []event {
	if *allWithTLS {
		return events
	}
	return slices.DeleteFunc(slices.Clone(events), func(e event) bool { return !e.tlsMatters })
}

func (d *deployment) openRival(t *testing.T) {
	t.Helper()
	d.rivalNet = newNetwork(t, d)
	l, err := locker.OpenLocker(t.Context(), d.url, locker.Config{Dial: d.rivalNet.dial})
	servertest.Must(t, err)
	t.Cleanup(func() { _ = l.Close() })
	d.rival, err = locker.New(l)
	servertest.Must(t, err)
	t.Cleanup(func() { _ = d.rival.Close() })
}

// playAll plays each event with each of the calls.
func playAll(t *testing.T, d *deployment, events []event) {
	t.Helper()
	d.openRival(t)
	playWith(t, d, events, play)
}

// playWith plays the events that concern one client concurrently, and then those that concern all.
func playWith(t *testing.T, d *deployment, events []event, play func(*testing.T, subject, event, action) error) {
	t.Helper()
	var concurrent sync.WaitGroup
	var afterwards []func()
	for _, e := range events {
		for _, s := range []subject{{d, "url", false}, {d, "own-client", true}} {
			a := e.on(s)
			run := func() { t.Run(s.name+"/"+e.name, func(t *testing.T) { report(t, play(t, s, e, a)) }) }
			switch {
			case a.play == nil:
			case (e.slow || e.serverWide) && !servertest.RunsLong(t):
			case e.serverWide:
				afterwards = append(afterwards, run)
			default:
				concurrent.Go(run)
			}
		}
	}
	concurrent.Wait()
	for _, run := range afterwards {
		run()
	}
}

func report(t *testing.T, err error) {
	t.Helper()
	known := slices.ContainsFunc(knownFailures, func(name *regexp.Regexp) bool { return name.MatchString(t.Name()) })
	switch {
	case err == nil:
	case known:
		t.Skipf("known failure: %v", err)
	default:
		t.Error(err)
	}
}
