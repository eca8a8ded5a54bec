package kubebackend

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/clock"
)

// store keeps each record in a Lease.
type store struct {
	api        *api
	namespace  string
	skew       time.Duration
	disconnect func()

	// names lists the only Leases that the account may read. It is nil if it may read all.
	names atomic.Pointer[[]string]

	local  clock.Clock
	sample atomic.Pointer[clockSample] // set by the first reply in open
}

var _ interface {
	casbackend.Store
	casbackend.CoarseClock
	casbackend.Streamer
	casbackend.Lister
	casbackend.Pruner
} = (*store)(nil)

// clockSample is a reply's Date, and the local time before its request was sent.
type clockSample struct {
	date time.Time
	sent clock.Reading
}

// serverTime estimates the server's clock. Like a Date, it is never more than a second early.
func (s *store) serverTime() time.Time {
	sample := s.sample.Load()
	return sample.date.Add(s.local.Now().Since(sample.sent.Mono, sample.sent))
}

func (s *store) ClockError() (resolution, skew time.Duration) { return time.Second, s.skew }

func (s *store) leases() string {
	return "/apis/coordination.k8s.io/v1/namespaces/" + s.namespace + "/leases"
}

func (s *store) path(key string) string { return s.leases() + "/" + leaseName(key) }

// sender is api.do or api.repeat.
type sender func(ctx context.Context, method, path string, body []byte) (reply, error)

// call sends a request, decodes a successful reply into result, and returns the server's time.
func (s *store) call(ctx context.Context, send sender, method, path string, body []byte, result any) (time.Time, error) {
	sent := s.local.Now()
	r, err := send(ctx, method, path, body)
	switch {
	case err != nil && !isMissing(err):
		return r.date, err
	case r.date.IsZero():
		return r.date, errors.New("the reply has no Date header, which a proxy must pass on")
	case err == nil && json.Unmarshal(r.body, result) != nil:
		return r.date, errors.New("the reply is not from a Kubernetes API server")
	}
	s.sample.Store(&clockSample{r.date, sent})
	return r.date, err
}

// probe reads a Lease that the account may read, on a new connection.
func (s *store) probe(ctx context.Context) error {
	if names := s.names.Load(); names != nil {
		return s.api.probe(ctx, s.leases()+"/"+url.PathEscape((*names)[0]))
	}
	return s.api.probe(ctx, s.path(""))
}

// Get reads the latest state, because it names no resourceVersion.
func (s *store) Get(ctx context.Context, key string) (casbackend.Entry, error) {
	var l lease
	now, err := s.call(ctx, s.api.repeat, http.MethodGet, s.path(key), nil, &l)
	switch {
	case isMissing(err):
		return casbackend.Entry{Now: now}, nil
	case hasCode(err, http.StatusForbidden) && s.names.Load() != nil:
		return casbackend.Entry{}, fmt.Errorf("%w, or add %s to its resourceNames", err, leaseName(key))
	case err != nil:
		return casbackend.Entry{}, err
	}
	return l.entry(now)
}

func (s *store) Put(ctx context.Context, key string, old casbackend.Version, rec casbackend.Record) (casbackend.Version, error) {
	method, path := http.MethodPut, s.path(key)
	if old == "" {
		method, path = http.MethodPost, s.leases()
	}
	var l lease
	if _, err := s.call(ctx, s.api.do, method, path+"?fieldManager="+manager, encodeLease(key, old, rec, s.serverTime()), &l); err != nil {
		return "", asConflict(err)
	}
	return l.version(), nil
}

func asConflict(err error) error {
	if hasCode(err, http.StatusConflict) || isMissing(err) {
		return casbackend.ErrConflict
	}
	return err
}

func (s *store) Stream(ctx context.Context, key string, seen casbackend.Version, changed func(casbackend.Version, casbackend.Record)) error {
	_, from := splitVersion(seen)
	err := s.watch(ctx, key, from, seen, changed)
	if errors.Is(err, errWatchRejected) {
		// The server forgets old versions. A watch without one starts with the current state.
		err = s.watch(ctx, key, "", seen, changed)
	}
	return err
}

var errWatchRejected = errors.New("the API server ended the watch with an error")

func (s *store) watch(ctx context.Context, key, from string, seen casbackend.Version, changed func(casbackend.Version, casbackend.Record)) error {
	if err := s.api.pause.await(ctx); err != nil {
		return err
	}
	query := url.Values{"watch": {"1"}, "fieldSelector": {"metadata.name=" + leaseName(key)}, "resourceVersion": {from}}
	resp, err := s.api.send(ctx, http.MethodGet, s.leases()+"?"+query.Encode(), nil)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	for events := json.NewDecoder(resp.Body); ; {
		var event struct {
			Type   string
			Object lease
		}
		if err := events.Decode(&event); err != nil {
			return backend.Unavailable(err)
		}
		switch e, err := event.Object.entry(time.Time{}); {
		case event.Type == "ERROR":
			return errWatchRejected
		case event.Type == "DELETED":
			changed("", casbackend.Record{})
		case err != nil:
			return err
		case e.Version != seen:
			changed(e.Version, e.Record)
		}
	}
}

func (s *store) List(ctx context.Context, cursor string) ([]casbackend.Entry, string, error) {
	return s.page(ctx, typeLabel, cursor, 500)
}

// page lists the Leases that match a label selector. All pages come from the snapshot of the first,
// so the cursor carries its time. With a later time, held locks would seem to have expired.
func (s *store) page(ctx context.Context, selector, cursor string, limit int) (entries []casbackend.Entry, next string, err error) {
	var list struct {
		Metadata struct{ Continue string }
		Items    []lease
	}
	snapshot, token, _ := strings.Cut(cursor, " ")
	query := url.Values{"labelSelector": {selector}, "limit": {strconv.Itoa(limit)}, "continue": {token}}
	now, err := s.call(ctx, s.api.repeat, http.MethodGet, s.leases()+"?"+query.Encode(), nil, &list)
	if err == nil && cursor != "" {
		now, err = time.Parse(time.RFC3339, snapshot)
	}
	if err != nil {
		return nil, "", err
	}
	for _, l := range list.Items {
		if e, err := l.entry(now); err == nil { // otherwise it belongs to someone else
			entries = append(entries, e)
		}
	}
	if list.Metadata.Continue != "" {
		next = now.Format(time.RFC3339) + " " + list.Metadata.Continue
	}
	return entries, next, nil
}

// pruneBatch is small because each deletion is a request, and opening a Backend deletes one batch.
const pruneBatch = 32

func (s *store) Expired(ctx context.Context, age time.Duration) (expired []casbackend.Entry, _ error) {
	if s.names.Load() != nil {
		return nil, nil // the account cannot list Leases, and its few do not pile up
	}
	// The label and the estimate can each be a second off. They only narrow the search.
	selector := fmt.Sprint(endLabel, "<", s.serverTime().Add(3*time.Second-age).Unix())
	for cursor := ""; ; {
		entries, next, err := s.page(ctx, selector, cursor, pruneBatch)
		for _, e := range entries {
			if e.Now.Sub(e.Written) > e.TTL+age && len(expired) < pruneBatch {
				expired = append(expired, e)
			}
		}
		if cursor = next; cursor == "" || len(expired) == pruneBatch {
			return expired, err
		}
	}
}

func (s *store) Prune(ctx context.Context, key string, version casbackend.Version) error {
	uid, resourceVersion := splitVersion(version)
	body := fmt.Appendf(nil, `{"preconditions": {"uid": %q, "resourceVersion": %q}}`, uid, resourceVersion)
	_, err := s.api.do(ctx, http.MethodDelete, s.path(key), body)
	return asConflict(err)
}

func (s *store) Close() error {
	s.api.limiter.Close()
	s.disconnect()
	return nil
}
