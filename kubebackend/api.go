package kubebackend

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"net/url"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/internal/backend"
)

const (
	// gracePeriod is long, because canceling a request would not stop the server's work.
	gracePeriod  = 10 * time.Second
	maxReplySize = 64 << 20
)

// api sends requests to the API server.
type api struct {
	client  *http.Client
	server  string // URL without a trailing slash
	limiter *casbackend.Limiter
	conns   connections
	pause   pause
}

func newAPI(client *http.Client, server string) *api {
	return &api{
		client: client, server: server, limiter: casbackend.NewLimiter(gracePeriod, nil),
		conns: connections{client: client, ping: server + "/version"},
	}
}

// reply is a complete response.
type reply struct {
	body []byte
	date time.Time // the server's clock, truncated to a second; zero if the header is missing
}

// repeat is do for a request that changes nothing. It repeats it after a transient error.
func (a *api) repeat(ctx context.Context, method, path string, body []byte) (r reply, err error) {
	err = a.limiter.Repeat(ctx, func(ctx context.Context) error {
		r, err = a.do(ctx, method, path, body)
		return err
	})
	return r, err
}

var errPaused = errors.New("a pause began while the request waited for a place")

// do sends a request once, and returns its reply, along with a *statusError if it is not a success.
func (a *api) do(ctx context.Context, method, path string, body []byte) (reply, error) {
	pausable := !backend.IsForHolder(ctx)
	deadline, _ := ctx.Deadline()
	for {
		if pausable {
			if err := a.pause.await(ctx); err != nil {
				return reply{}, backend.Refused(err)
			}
		}
		r, err := casbackend.Send(ctx, a.limiter, method == http.MethodPut, func(ctx context.Context) (reply, error) {
			if pausable && a.pause.left(deadline) > 0 {
				return reply{}, errPaused
			}
			return a.roundTrip(ctx, method, path, body)
		})
		if !errors.Is(err, errPaused) {
			return r, err
		}
	}
}

// probe is the limiter's probe. It reads a Lease, which needs the server's etcd.
func (a *api) probe(ctx context.Context, path string) error {
	a.conns.leaveSilent(ctx)
	resp, _, err := a.exchange(ctx, http.MethodGet, path, nil)
	if err == nil {
		_, err = readBody(resp)
	}
	if errors.Is(err, locker.ErrUnavailable) {
		return err
	}
	return nil
}

func (a *api) roundTrip(ctx context.Context, method, path string, body []byte) (r reply, _ error) {
	resp, err := a.send(ctx, method, path, body)
	if resp != nil {
		r.date, _ = http.ParseTime(resp.Header.Get("Date"))
	}
	if err == nil {
		r.body, err = readBody(resp)
	}
	// The application may share the transport, so a caller's own timeout is not reason enough.
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		a.conns.closeIdle() // they are probably dead too
	}
	return r, err
}

func readBody(resp *http.Response) ([]byte, error) {
	defer resp.Body.Close()
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxReplySize))
	if err != nil {
		return nil, transient{backend.Unavailable(err)}
	}
	return body, nil
}

// send is like exchange, but also acts on the server's trouble: it leaves the connection, and obeys
// Retry-After.
func (a *api) send(ctx context.Context, method, path string, body []byte) (*http.Response, error) {
	resp, conn, err := a.exchange(ctx, method, path, body)
	if resp == nil {
		return nil, err
	}
	if hasCode(err, http.StatusForbidden) && !a.isReady(ctx) {
		// A server that is starting denies everything until it has loaded the roles.
		err = transient{backend.Unavailable(err)}
	}
	if !errors.Is(err, casbackend.ErrTransient) {
		a.pause.lift()
		return resp, err
	}
	moved := a.conns.leaveFailed(ctx, conn)
	if d := retryAfter(resp); d > 0 && !backend.IsForHolder(ctx) {
		a.pause.begin(d, conn, moved)
	}
	return resp, err
}

func (a *api) isReady(ctx context.Context) bool {
	resp, _, err := a.exchange(ctx, http.MethodGet, "/readyz", nil)
	if err == nil {
		_, err = readBody(resp)
	}
	return err == nil
}

// exchange returns a successful response with its body unread. It returns any other response with its
// body closed, and a *statusError. The connection is nil if it is unknown.
func (a *api) exchange(ctx context.Context, method, path string, body []byte) (*http.Response, net.Conn, error) {
	a.conns.awaitMove(ctx)
	ctx, used := a.conns.track(ctx)
	req, err := http.NewRequestWithContext(ctx, method, a.server+path, bytes.NewReader(body))
	if err != nil {
		return nil, nil, backend.Refused(err)
	}
	req.Header = http.Header{"Accept": {"application/json"}, "Content-Type": {"application/json"}, "User-Agent": {manager}}
	resp, err := a.client.Do(req)
	if err != nil {
		if withURL, ok := errors.AsType[*url.Error](err); ok {
			err = withURL.Err
		}
		return nil, nil, classifyTransport(err)
	}
	if resp.StatusCode < http.StatusMultipleChoices {
		return resp, used(), nil
	}
	defer resp.Body.Close()
	status := new(statusError)
	text, _ := io.ReadAll(io.LimitReader(resp.Body, 1<<16))
	_ = json.Unmarshal(text, status) // a proxy's error is not JSON
	status.Code = resp.StatusCode
	return resp, used(), status
}
