package s3backend_test

import (
	"context"
	"errors"
	"log"
	"net/http"
	"os"
	"os/exec"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/conformance"
	"github.com/locker/locker/conformance/storetest"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/s3backend"
)

// serveURL makes the test binary a client process of the suite.
const serveURL = "LOCKER_TEST_SERVE_S3"

func TestMain(m *testing.M) {
	if err := servertest.IsolateAWS(); err != nil {
		log.Fatal(err)
	}
	if url := os.Getenv(serveURL); url == "" {
		m.Run()
	} else if err := conformance.Serve(context.Background(), opener(url)); err != nil {
		log.Fatal(err)
	}
}

func opener(url string) func(context.Context, *conformance.Network) (locker.Locker, error) {
	return func(ctx context.Context, net *conformance.Network) (locker.Locker, error) {
		return locker.OpenLocker(ctx, url, locker.Config{Dial: net.DialContext})
	}
}

func open(t *testing.T, url string) *s3backend.Backend {
	t.Helper()
	l, err := locker.OpenLocker(t.Context(), url, locker.Config{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	return l.(*s3backend.Backend)
}

// The harness has no Wipe, because the server can be back within the second of the last token.
func TestConformance(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := servertest.S3(t)
	url := server.URL + "&poll=200ms"
	operator := open(t, url)
	servertest.WantFeatures(t, "../docs/backends.md", "S3", operator)
	conformance.Run(t, conformance.Harness{
		TTL:           2 * time.Second,
		AtOnce:        12,
		StrictLoad:    true,
		StrictRoutine: true,
		StrictRelease: true,
		Records:       true,
		Open:          opener(url),
		Process: func(ctx context.Context) *exec.Cmd {
			cmd := exec.CommandContext(ctx, os.Args[0])
			cmd.Env = append(os.Environ(), serveURL+"="+url)
			return cmd
		},
		Server: conformance.Server{
			Pause: server.Pause, Resume: server.Resume, Crash: server.Crash, Restart: server.Restart,
			Kill: server.Kill, Start: server.Start,
		},
		Expire: func(ctx context.Context, lease locker.Lease) error {
			err := operator.Break(ctx, locker.Holding{Key: lease.Key, Token: lease.Token})
			if errors.Is(err, locker.ErrLost) && time.Since(lease.Start) > lease.TTL {
				return nil
			}
			return err
		},
	})
}

// The test server cannot refuse writes, so these checks run on the mock, with a clock that moves.
func TestRefusedWrites(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	var busy atomic.Bool
	m := startMock(t)
	m.setIntercept(func(w http.ResponseWriter, r *http.Request) bool {
		m.now = time.Now().UTC().Truncate(time.Second)
		w.Header().Set("Date", m.now.Format(http.TimeFormat))
		refused := busy.Load() && r.Method != http.MethodGet && r.Method != http.MethodHead
		if refused {
			fail(w, http.StatusServiceUnavailable, "SlowDown")
		}
		return refused
	})
	conformance.Run(servertest.Only(t, "server-refuses-writes|resumes-after-refusal"), conformance.Harness{
		TTL:  2 * time.Second,
		Open: opener(m.url + "&poll=200ms"),
		Server: conformance.Server{
			RefuseWrites: func(context.Context) error { busy.Store(true); return nil },
			AcceptWrites: func(context.Context) error { busy.Store(false); return nil },
		},
	})
}

func TestStore(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := servertest.S3(t)
	storetest.Run(t, storetest.Harness{
		Open: func(ctx context.Context, net *conformance.Network) (casbackend.Store, error) {
			l, err := opener(server.URL+"&cleanup=true")(ctx, net)
			if err != nil {
				return nil, err
			}
			t.Cleanup(func() { _ = l.Close() })
			return l.(*s3backend.Backend).Store(), nil
		},
		Crash: server.Crash,
		Wipe:  server.Wipe,
	})
}

func TestReviewOnServer(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	if got := review(t, open(t, servertest.S3(t).URL)); got != "atomicity ok, versioning ok" {
		t.Error(got)
	}
}
