package failover

import (
	"context"
	"flag"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker/internal/test/servertest"
)

var failovers = flag.Bool("failovers", false, "play the failovers, which takes about six minutes")

// A fault takes a server out of service.
type fault func(*servertest.Server, context.Context) error

// A deployment is a set of running servers. Its functions end the test if they fail, except write.
type deployment struct {
	url      string
	crash    func(fault) // applies the fault to the primary, and does what an operator's tools would then do
	maintain func()
	write    func(context.Context) error // as the application, with the server's usual client
	key      func(name string) string    // returns a key that the primary stores; nil if it stores all
}

func TestFailovers(t *testing.T) {
	if !*failovers {
		t.Skip("a release's test: pass -failovers")
	}
	t.Setenv("LOCKER_TEST_REQUIRE", "redis,etcd,postgres")
	program := buildCommand(t)
	var scenes sync.WaitGroup // t.Parallel would run only one for each processor
	for _, r := range readTable(t) {
		scene := func(name string, a advice, event func(deployment)) {
			scenes.Go(func() {
				t.Run(r.name+"-"+name, func(t *testing.T) { play(t, program, r.start(t, r.downtime), a, event) })
			})
			time.Sleep(9 * time.Second) // all scenes at once would starve the holders on two processors
		}
		scene("killed", r.crash, func(d deployment) { d.crash((*servertest.Server).Kill) })
		scene("silent", r.crash, func(d deployment) { d.crash((*servertest.Server).Pause) })
		scene("maintained", r.maintenance, func(d deployment) { d.maintain() })
	}
	scenes.Wait()
}

// holdersOfAKind is the number of Clients in a scene, and also that of commands.
const holdersOfAKind = 4

func play(t *testing.T, program string, d deployment, a advice, event func(deployment)) {
	var running sync.WaitGroup
	defer running.Wait()
	scene, end := context.WithCancel(t.Context())
	defer end()
	running.Go(func() { runApplication(scene, t, d) })

	longestTTL := max(a.libraryTTL, a.commandTTL)
	eventAt := time.Now().Add(2 * longestTTL / 3)
	held := make(chan struct{}, 2*holdersOfAKind)
	spread := func(kind string, ttl time.Duration, hold func(holder) error) {
		interval := ttl / 3
		for i := range holdersOfAKind {
			h := holder{url: d.url, key: fmt.Sprint(kind, i), held: held, end: scene.Done()}
			if d.key != nil {
				h.key = d.key(h.key)
			}
			// The first holder is the worst off: its second renewal is due just after the event.
			startAt := eventAt.Add(-2*interval + interval*time.Duration(i)/holdersOfAKind)
			running.Go(func() {
				time.Sleep(time.Until(startAt))
				if err := hold(h); err != nil {
					t.Errorf("%s, with a TTL of %v: %v", h.key, ttl, err)
				}
			})
		}
	}
	spread("library", a.libraryTTL, func(h holder) error { return h.inLibrary(t.Context(), a.libraryTTL) })
	spread("command", a.commandTTL, func(h holder) error { return h.inCommand(t.Context(), program, a.flags) })

	time.Sleep(time.Until(eventAt))
	for range cap(held) {
		servertest.Receive(t, held)
	}
	event(d)
	time.Sleep(longestTTL) // no lock lasts this long without a renewal
}

// runApplication writes until ctx is done, and checks that its writes succeed by then.
func runApplication(ctx context.Context, t *testing.T, d deployment) {
	var longestGap time.Duration
	var lastErr error
	written := time.Now()
	for tick := time.Tick(200 * time.Millisecond); ctx.Err() == nil; <-tick {
		attempt, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		lastErr = d.write(attempt)
		cancel()
		longestGap = max(longestGap, time.Since(written))
		if lastErr == nil {
			written = time.Now()
		}
	}
	t.Logf("the application could not write for %.1f s", longestGap.Seconds())
	if lastErr != nil {
		t.Errorf("the application still cannot write: %v", lastErr)
	}
}

// reboot starts a server again, whichever fault it has had.
func reboot(t *testing.T, server *servertest.Server) {
	t.Helper()
	servertest.Must(t, server.Crash(t.Context()))
}
