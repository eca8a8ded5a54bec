package s3backend_test

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"github.com/locker/locker"
	"github.com/locker/locker/s3backend"
)

// ownClient returns a client as an application would have it.
func ownClient(m *mock, change ...func(*s3.Options)) *s3.Client {
	return s3.New(s3.Options{
		Region: "us-east-1", BaseEndpoint: &m.URL, UsePathStyle: true,
		RequestChecksumCalculation: aws.RequestChecksumCalculationWhenSupported,
		ResponseChecksumValidation: aws.ResponseChecksumValidationWhenSupported,
		Credentials:                aws.AnonymousCredentials{},
	}, change...)
}

func openWith(t *testing.T, client *s3.Client) *s3backend.Backend {
	t.Helper()
	b, err := s3backend.New(t.Context(), client, "bucket", s3backend.Options{Prefix: "app"})
	want(t, err, nil)
	t.Cleanup(func() { _ = b.Close() })
	return b
}

// useEveryCall fails the test unless each kind of call succeeds.
func useEveryCall(t *testing.T, b *s3backend.Backend) {
	t.Helper()
	ctx := t.Context()
	lease, err := b.Extend(ctx, acquire(t, b, "k"))
	want(t, err, nil)
	listed := 0
	for _, err := range b.List(ctx) {
		want(t, err, nil)
		listed++
	}
	if listed != 1 {
		t.Errorf("List yielded %d locks, want 1", listed)
	}
	want(t, b.Release(ctx, lease), nil)
	acquire(t, b, "k")
	held, err := b.Inspect(ctx, "k")
	want(t, err, nil)
	want(t, b.Break(ctx, held), nil)
	_, err = b.ClaimRecord(ctx, "job", 1)
	want(t, err, nil)
	want(t, b.WriteRecord(ctx, locker.Record{Key: "job", Token: 1, Seq: 1}), nil)
}

// Each run fails another request, until there is none left.
func TestAnyOneRequestMayFail(t *testing.T) {
	t.Parallel()
	reply := func(status int, code string) func(http.ResponseWriter) {
		return func(w http.ResponseWriter) { fail(w, status, code) }
	}
	reset := func(http.ResponseWriter) { panic(http.ErrAbortHandler) }
	for name, c := range map[string]struct {
		served bool // the request takes effect
		reply  func(http.ResponseWriter)
	}{
		"500":              {false, reply(500, "InternalError")},
		"500 after effect": {true, reply(500, "InternalError")},
		"503":              {false, reply(503, "SlowDown")},
		"429":              {false, reply(429, "TooManyRequests")},
		"409":              {false, reply(409, "OperationAborted")},
		"expired token":    {false, reply(400, "ExpiredToken")},
		"reset":            {false, reset},
		"lost reply":       {true, reset},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for failing, sent := 1, 1; failing <= sent; failing++ {
				m, n := startMock(t), 0
				m.setIntercept(func(w http.ResponseWriter, r *http.Request) bool {
					if n++; n != failing {
						return false
					}
					if c.served {
						m.serve(httptest.NewRecorder(), r)
					}
					c.reply(w)
					return true
				})
				useEveryCall(t, open(t, m.url))
				m.locked(func() { sent = n })
			}
		})
	}
}

func TestReviewSurvivesTransientErrors(t *testing.T) {
	t.Parallel()
	m, n := startMock(t), 0
	b := open(t, m.url)
	m.setIntercept(func(w http.ResponseWriter, _ *http.Request) bool {
		if n++; n%10 == 0 {
			fail(w, http.StatusServiceUnavailable, "SlowDown")
		}
		return n%10 == 0
	})
	if got := review(t, b); got != "atomicity ok, versioning ok" {
		t.Error(got)
	}
}

func TestOutageAddsFewRequestsAndConnections(t *testing.T) {
	t.Parallel()
	m := startMock(t)
	var dials atomic.Int32
	l, err := locker.OpenLocker(t.Context(), m.url, locker.Config{Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
		dials.Add(1)
		return new(net.Dialer).DialContext(ctx, network, addr)
	}})
	want(t, err, nil)
	defer l.Close()
	m.sent()
	m.setIntercept(func(w http.ResponseWriter, _ *http.Request) bool {
		fail(w, http.StatusServiceUnavailable, "SlowDown")
		return true
	})
	const calls = 200
	for range calls {
		_, err := l.Acquire(t.Context(), request("k"))
		want(t, err, locker.ErrUnavailable)
	}
	if sent := len(strings.Fields(m.sent())); sent > calls*3/2 || dials.Load() > calls/4 {
		t.Errorf("%d calls sent %d requests on %d connections", calls, sent, dials.Load())
	}
}

func TestLeavesFailingServer(t *testing.T) {
	t.Parallel()
	m := startMock(t)
	b := open(t, m.url)
	var failing string // the connection that leads to it
	m.setIntercept(func(w http.ResponseWriter, r *http.Request) bool {
		if failing != "" && failing != r.RemoteAddr {
			return false
		}
		failing = r.RemoteAddr
		fail(w, http.StatusInternalServerError, "InternalError")
		return true
	})
	useEveryCall(t, b)
}

// nat dials connections, and can forget those that are open.
type nat struct {
	resets bool // a forgotten connection is reset on its next use, instead of going silent
	era    atomic.Int32
}

type natConn struct {
	net.Conn
	nat  *nat
	born int32
}

func (n *nat) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, addr)
	return natConn{conn, n, n.era.Load()}, err
}

func (c natConn) Write(p []byte) (int, error) {
	switch {
	case c.born == c.nat.era.Load():
		return c.Conn.Write(p)
	case c.nat.resets:
		return len(p), c.Close()
	}
	return len(p), nil
}

// forgetPool makes the Backend open several connections, and forgets them.
func (n *nat) forgetPool(t *testing.T, b *s3backend.Backend) {
	var callers sync.WaitGroup
	for range 8 {
		callers.Go(func() { _, _ = b.Inspect(t.Context(), "k") })
	}
	callers.Wait()
	n.era.Add(1)
}

func TestLeavesSilentConnections(t *testing.T) {
	t.Parallel()
	var network nat
	l, err := locker.OpenLocker(t.Context(), startMock(t).url, locker.Config{Dial: network.dial})
	want(t, err, nil)
	defer l.Close()
	b := l.(*s3backend.Backend)
	network.forgetPool(t, b)
	acquire(t, b, "k")
}

func TestStaleConnectionsOfOwnClient(t *testing.T) {
	t.Parallel()
	network := nat{resets: true}
	transport := &http.Transport{DialContext: network.dial, MaxIdleConnsPerHost: 10}
	defer transport.CloseIdleConnections()
	client := ownClient(startMock(t), func(o *s3.Options) { o.HTTPClient = &http.Client{Transport: transport} })
	network.forgetPool(t, openWith(t, client))
	b := openWith(t, client)
	network.forgetPool(t, b)
	lease := acquire(t, b, "k")
	network.forgetPool(t, b)
	lease, err := b.Extend(t.Context(), lease)
	want(t, err, nil)
	network.forgetPool(t, b)
	want(t, b.Release(t.Context(), lease), nil)
}

func TestExpiredCredentialsAreFetchedAgain(t *testing.T) {
	t.Parallel()
	m := startMock(t)
	var issued atomic.Int32
	b := openWith(t, ownClient(m, func(o *s3.Options) {
		o.Credentials = aws.NewCredentialsCache(aws.CredentialsProviderFunc(func(context.Context) (aws.Credentials, error) {
			return aws.Credentials{AccessKeyID: "dummy", SecretAccessKey: "dummy", SessionToken: fmt.Sprint(issued.Add(1))}, nil
		}))
	}))
	m.setIntercept(reject(http.StatusBadRequest, "ExpiredToken", func(r *http.Request) bool {
		return r.Header.Get("X-Amz-Security-Token") == "1"
	}))
	useEveryCall(t, b)
}

func TestConflictsDoNotEndAWait(t *testing.T) {
	t.Parallel()
	m := startMock(t)
	b := open(t, m.url+"&poll=1ms")
	codes := []string{"ConditionalRequestConflict", "OperationAborted", "Conflict", "ConcurrentModification", ""}
	m.setIntercept(func(w http.ResponseWriter, r *http.Request) bool {
		if r.Method != http.MethodPut || len(codes) == 0 {
			return false
		}
		fail(w, http.StatusConflict, codes[0])
		codes = codes[1:]
		return true
	})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	req := request("k")
	req.NoWait = false
	if _, err := b.Acquire(ctx, req); err != nil {
		t.Error(err)
	}
}
