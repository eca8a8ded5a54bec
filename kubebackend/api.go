package kubebackend

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/internal/backend"
)

const (
	// gracePeriod is long, because canceling a request would not stop the server's work.
	gracePeriod  = 10 * time.Second
	maxReplySize = 64 << 20
	// maxRetryAfter limits the pause after a 429. The server itself asks for at most 32 s.
	maxRetryAfter = time.Minute
)

// api sends requests to the API server.
type api struct {
	client  *http.Client
	server  string // URL without a trailing slash
	limiter *casbackend.Limiter

	// Updates and the reads of holders have their own pause, so that a 429 for another request cannot delay renewals.
	updates, others pause
}

func newAPI(client *http.Client, server string) *api {
	return &api{client: client, server: server, limiter: casbackend.NewLimiter(gracePeriod, nil)}
}

// A pause holds requests back until the time that Retry-After has set.
type pause struct{ end atomic.Pointer[time.Time] }

func (p *pause) left() time.Duration {
	if end := p.end.Load(); end != nil {
		return time.Until(*end)
	}
	return 0
}

// await waits until the pause has ended. It fails at once if that is after ctx's deadline.
func (p *pause) await(ctx context.Context) error {
	for left := p.left(); left > 0; left = p.left() {
		if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) < left {
			return backend.Unavailable(fmt.Errorf("the API server has too many requests: retry in %v", left.Round(time.Millisecond)))
		}
		select {
		case <-time.NewTimer(left).C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// reply is a complete response.
type reply struct {
	body []byte
	date time.Time // the server's clock, truncated to a second; zero if the header is missing
}

// do sends a request and returns its reply, along with a *statusError if it is not a success.
// After a 429, which means that the request had no effect, it waits and repeats the request once.
func (a *api) do(ctx context.Context, method, path string, body []byte) (reply, error) {
	r, err := a.attempt(ctx, method, path, body)
	if hasCode(err, http.StatusTooManyRequests) {
		r, err = a.attempt(ctx, method, path, body)
	}
	if hasCode(err, http.StatusForbidden) {
		// A server that is starting denies everything until it has loaded the roles.
		if _, notReady := a.attempt(ctx, http.MethodGet, "/readyz", nil); notReady != nil {
			err = backend.Unavailable(err)
		}
	}
	return r, err
}

var errPaused = errors.New("a pause began while the request waited for a slot")

// attempt sends the request once, outside a pause.
func (a *api) attempt(ctx context.Context, method, path string, body []byte) (reply, error) {
	for p := a.pause(ctx, method); ; {
		if err := p.await(ctx); err != nil {
			return reply{}, backend.Refused(err)
		}
		r, err := casbackend.Send(ctx, a.limiter, method == http.MethodPut, func(ctx context.Context) (reply, error) {
			if p.left() > 0 {
				return reply{}, errPaused
			}
			return a.roundTrip(ctx, method, path, body)
		})
		if !errors.Is(err, errPaused) {
			return r, err
		}
	}
}

func (a *api) pause(ctx context.Context, method string) *pause {
	if method == http.MethodPut || backend.IsForHolder(ctx) {
		return &a.updates
	}
	return &a.others
}

func (a *api) roundTrip(ctx context.Context, method, path string, body []byte) (r reply, _ error) {
	resp, err := a.send(ctx, method, path, body)
	if resp != nil {
		r.date, _ = http.ParseTime(resp.Header.Get("Date"))
	}
	if err == nil {
		defer resp.Body.Close()
		r.body, err = io.ReadAll(io.LimitReader(resp.Body, maxReplySize))
		err = backend.Unavailable(err)
	}
	// The application may share the transport, so a caller's own timeout is not reason enough.
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		closeIdle(cmp.Or(a.client.Transport, http.DefaultTransport)) // they are probably dead too
	}
	return r, err
}

// closeIdle is like http.Client.CloseIdleConnections, but also looks inside client-go's wrappers.
func closeIdle(transport http.RoundTripper) {
	switch t := transport.(type) {
	case interface{ CloseIdleConnections() }:
		t.CloseIdleConnections()
	case interface{ WrappedRoundTripper() http.RoundTripper }:
		closeIdle(t.WrappedRoundTripper())
	}
}

// send returns a successful response with its body unread. It returns any other response with its
// body closed, and a *statusError.
func (a *api) send(ctx context.Context, method, path string, body []byte) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, method, a.server+path, bytes.NewReader(body))
	if err != nil {
		return nil, backend.Refused(err)
	}
	req.Header = http.Header{"Accept": {"application/json"}, "Content-Type": {"application/json"}, "User-Agent": {manager}}
	resp, err := a.client.Do(req)
	if err != nil {
		if withURL, ok := errors.AsType[*url.Error](err); ok {
			err = withURL.Err
		}
		return nil, classifyTransport(err)
	}
	if resp.StatusCode < http.StatusMultipleChoices {
		return resp, nil
	}
	defer resp.Body.Close()
	if after := resp.Header.Get("Retry-After"); after != "" || resp.StatusCode == http.StatusTooManyRequests {
		seconds, _ := strconv.ParseInt(after, 10, 32) // the API server never sends a date
		a.pause(ctx, method).end.Store(new(time.Now().Add(min(time.Duration(max(seconds, 1))*time.Second, maxRetryAfter))))
	}
	status := new(statusError)
	_ = json.NewDecoder(io.LimitReader(resp.Body, 1<<16)).Decode(status) // a proxy's error is not JSON
	status.Code = resp.StatusCode
	return resp, status
}
