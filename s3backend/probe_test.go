package s3backend_test

import (
	"net/http"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/s3backend"
)

const probeObject = "app/locks/probe"

// writeLimit imitates a server that lets the probe object change once a second.
type writeLimit struct {
	status int
	code   string
	early  bool // the limit also rejects requests whose condition is false
	// quirk, if set, sees the requests that an early limit lets through.
	quirk func(http.ResponseWriter, *http.Request) bool
}

func (l writeLimit) start(t *testing.T) *mock {
	m := startMock(t)
	var changed time.Time
	m.setIntercept(func(w http.ResponseWriter, r *http.Request) bool {
		before := m.objects[probeObject].ETag
		tooSoon := r.URL.Path == "/bucket/"+probeObject && r.Method != http.MethodGet &&
			r.Method != http.MethodHead && time.Since(changed) < time.Second
		match := r.Header.Get("If-Match")
		correct := match == before || strconv.Quote(match) == before
		switch {
		case tooSoon && (l.early || correct):
			fail(w, l.status, l.code)
		case l.quirk == nil || !l.quirk(w, r):
			m.serve(w, r)
		}
		if m.objects[probeObject].ETag != before {
			changed = time.Now()
		}
		return true
	})
	return m
}

func TestOpenWithOneWriteASecond(t *testing.T) {
	t.Parallel()
	demandMD5 := reject(http.StatusBadRequest, "InvalidRequest", func(r *http.Request) bool { return isWrite(r) && !hasMD5(r) })
	for name, limit := range map[string]writeLimit{
		"429":       {status: 429, code: "TooManyRequests"},
		"409":       {status: 409, code: "OperationAborted"},
		"early 503": {status: 503, code: "SlowDown", early: true},
		"bare ETag": {status: 429, code: "TooManyRequests", early: true, quirk: rejectQuotes},
		"checksum":  {status: 429, code: "TooManyRequests", early: true, quirk: demandMD5},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "429" {
				servertest.Long(t)
			}
			t.Parallel()
			m := limit.start(t)
			client := ownClient(m)
			var hosts sync.WaitGroup
			for range 6 {
				hosts.Go(func() {
					l, err := s3backend.New(t.Context(), client, "bucket", s3backend.Options{Prefix: "app", Cleanup: true})
					if err == nil {
						err = l.Close()
					}
					if err != nil {
						t.Error(err)
					}
				})
			}
			hosts.Wait()
			b := open(t, m.url)
			useEveryCall(t, b)
			if got := review(t, b); got != "atomicity ok, versioning ok" {
				t.Error(got)
			}
		})
	}
}

func TestWriteLimitHidesNoFault(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	for text, quirk := range map[string]func(http.ResponseWriter, *http.Request) bool{
		"rejects a correct If-Match":       rejectUpdates,
		"ignores If-Match on PutObject":    ignore(http.MethodPut, "If-Match"),
		"ignores If-Match on DeleteObject": ignore(http.MethodDelete, "If-Match"),
	} {
		t.Run(text, func(t *testing.T) {
			t.Parallel()
			m := writeLimit{status: 429, code: "TooManyRequests", early: true, quirk: quirk}.start(t)
			// Whatever an earlier client has written must not count as proof.
			if earlier, err := locker.Open(t.Context(), m.url); err == nil {
				want(t, earlier.Close(), nil)
			}
			_, err := locker.Open(t.Context(), m.url+"&cleanup=true")
			wantText(t, err, text)
		})
	}
}

func TestThrottledOpenNeedsARecentProof(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	m := startMock(t)
	open(t, m.url)
	m.setIntercept(reject(http.StatusTooManyRequests, "TooManyRequests", isWrite))
	open(t, m.url)
	m.advance(time.Minute)
	_, err := locker.Open(t.Context(), m.url)
	want(t, err, locker.ErrUnavailable)
}
