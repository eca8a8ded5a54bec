package routine

import (
	"context"
	"flag"
	"net"
	"sync"
	"testing"

	"github.com/redis/go-redis/v9/logging"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

// A backend starts the servers of one kind of deployment.
type backend struct {
	name  string
	start func(t *testing.T, useTLS bool) *deployment
	noTLS bool
	// fakeTime means that the scenes of a slow server run on a fake clock. That needs
	// PostgreSQL's protocol, and no statement that waits at the server.
	fakeTime bool
}

var backends = []backend{
	{name: "redis", start: startRedis},
	{name: "sentinel", start: startSentinel},
	{name: "cluster", start: startCluster},
	{name: "redlock", start: startRedlock},
	{name: "etcd", start: startEtcd},
	{name: "advisory", start: startAdvisory},
	{name: "postgres-table", start: startPostgresTable, fakeTime: true},
	{name: "pgbouncer-table", start: startPgBouncerTable, noTLS: true, fakeTime: true},
	{name: "mariadb-table", start: startMariaDBTable},
}

// dialFunc makes a client's connections.
type dialFunc = func(ctx context.Context, network, addr string) (net.Conn, error)

// A deployment is a set of running servers. An event does not apply if a field that it needs is zero.
type deployment struct {
	url      string
	fakeTime bool // set by inFakeTime
	// rival is another process, which the events of a scene's network do not reach.
	rival    *locker.Client
	rivalNet *network
	// onOwnClient builds the backend as an application does that has a client already.
	onOwnClient func(t *testing.T, dial dialFunc) (ownClient, error)
	// forSlowServer returns a copy with the settings that the manual gives for replies that take seconds.
	// Only tables have it.
	forSlowServer func() *deployment

	lacks string // the name of a call that the backend does not support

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
	servertest.Long(t)
	logging.Disable() // go-redis reports every failed connection
	for _, b := range backends {
		t.Run(b.name, func(t *testing.T) {
			t.Parallel()
			// The cases mostly wait, so they run at once and not as parallel tests, which are few.
			var both sync.WaitGroup
			both.Go(func() { t.Run("plain", func(t *testing.T) { playAll(t, b.start(t, false), events) }) })
			both.Go(func() { t.Run("tls", b.playAllWithTLS) })
			both.Wait()
		})
	}
}

var allWithTLS = flag.Bool("all-with-tls", false, "also play with TLS the events in which it makes no difference")

func (b backend) playAllWithTLS(t *testing.T) {
	if b.noTLS {
		t.Skip("the test cannot start these servers with TLS")
	}
	d := b.start(t, true)
	d.openRival(t)
	playWith(t, d, events, func(t *testing.T, subj subject, e event, a action) error {
		if !e.tlsMatters && !*allWithTLS {
			t.Skip("TLS makes no difference in this event: pass -all-with-tls to play it")
		}
		return play(t, subj, e, a)
	})
}

// playFewAtOnce runs a subtest for each backend. With more at once, their servers and scenes would starve each other.
func playFewAtOnce(t *testing.T, backends []backend, play func(*testing.T, backend)) {
	t.Helper()
	const atOnce = 3
	var all sync.WaitGroup
	places := make(chan struct{}, atOnce)
	for _, b := range backends {
		places <- struct{}{}
		all.Go(func() {
			defer func() { <-places }()
			t.Run(b.name, func(t *testing.T) { play(t, b) })
		})
	}
	all.Wait()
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
			run := func() {
				t.Run(s.name+"/"+e.name, func(t *testing.T) { report(t, play(t, s, e, e.actionOrSkip(t, s))) })
			}
			if e.serverWide {
				afterwards = append(afterwards, run)
			} else {
				concurrent.Go(run)
			}
		}
	}
	concurrent.Wait()
	for _, run := range afterwards {
		run()
	}
}

// actionOrSkip returns how to cause the event, or skips a scene that is left out.
func (e event) actionOrSkip(t *testing.T, s subject) action {
	t.Helper()
	a := e.on(s)
	if a.play == nil {
		t.Skip("the event cannot be caused here, or this client is not promised to get through it")
	}
	if e.slow || e.serverWide {
		servertest.Long(t)
	}
	return a
}

func report(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Error(err)
	}
}
