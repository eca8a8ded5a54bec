package s3backend_test

import (
	"cmp"
	"crypto/sha256"
	"encoding/xml"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"time"
)

// mock is an S3 server with one bucket, whose clock moves only when a test moves it.
type mock struct {
	*httptest.Server
	url string // of the bucket

	mu       sync.Mutex
	now      time.Time
	pageSize int
	objects  map[string]stored
	requests []string // their methods
	// intercept, if set, sees each request first, and reports whether it has replied.
	intercept func(w http.ResponseWriter, r *http.Request) bool
}

const mockPage = 10

type stored struct {
	Key, ETag    string
	LastModified time.Time
	Size         int
	body         []byte
}

func newMock() *mock {
	m := &mock{now: time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC), pageSize: mockPage, objects: map[string]stored{}}
	m.Server = httptest.NewServer(m)
	m.url = "s3://bucket/app?endpoint=" + m.URL
	return m
}

func (m *mock) locked(f func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	f()
}

func (m *mock) advance(d time.Duration) { m.locked(func() { m.now = m.now.Add(d) }) }

func (m *mock) setIntercept(f func(http.ResponseWriter, *http.Request) bool) {
	m.locked(func() { m.intercept = f })
}

// sent returns the methods of the requests since the last call.
func (m *mock) sent() (methods string) {
	m.locked(func() { methods, m.requests = strings.Join(m.requests, " "), nil })
	return methods
}

func (m *mock) names() (names []string) {
	m.locked(func() { names = slices.Sorted(maps.Keys(m.objects)) })
	return names
}

func fail(w http.ResponseWriter, status int, code string) {
	w.WriteHeader(status)
	fmt.Fprintf(w, "<Error><Code>%s</Code></Error>", code)
}

func (m *mock) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.requests = append(m.requests, r.Method)
	w.Header().Set("Date", m.now.Format(http.TimeFormat))
	if m.intercept == nil || !m.intercept(w, r) {
		m.serve(w, r)
	}
}

func (m *mock) serve(w http.ResponseWriter, r *http.Request) {
	bucket, name, _ := strings.Cut(r.URL.Path[1:], "/")
	o, exists := m.objects[name]
	match := r.Header.Get("If-Match")
	switch {
	case bucket != "bucket":
		fail(w, http.StatusNotFound, "NoSuchBucket")
	case name == "":
		m.list(w, r)
	case !exists && (r.Method != http.MethodPut || match != ""):
		fail(w, http.StatusNotFound, "NoSuchKey")
	case exists && r.Header.Get("If-None-Match") == "*", match != "" && strings.Trim(match, `"`) != strings.Trim(o.ETag, `"`):
		fail(w, http.StatusPreconditionFailed, "PreconditionFailed")
	case r.Method == http.MethodPut:
		body, _ := io.ReadAll(r.Body)
		m.objects[name] = stored{name, fmt.Sprintf(`"%x"`, sha256.Sum256(body)), m.now, len(body), body}
		w.Header().Set("ETag", m.objects[name].ETag)
	case r.Method == http.MethodDelete:
		delete(m.objects, name)
		w.WriteHeader(http.StatusNoContent)
	default:
		w.Header().Set("ETag", o.ETag)
		w.Header().Set("Last-Modified", o.LastModified.Format(http.TimeFormat))
		_, _ = w.Write(o.body)
	}
}

func (m *mock) list(w http.ResponseWriter, r *http.Request) {
	var page struct {
		XMLName               xml.Name `xml:"ListBucketResult"`
		Contents              []stored
		IsTruncated           bool
		NextContinuationToken string
	}
	query := r.URL.Query()
	for _, name := range slices.Sorted(maps.Keys(m.objects)) {
		if strings.HasPrefix(name, query.Get("prefix")) && name > cmp.Or(query.Get("continuation-token"), query.Get("start-after")) {
			page.Contents = append(page.Contents, m.objects[name])
		}
	}
	if len(page.Contents) > m.pageSize {
		page.Contents, page.IsTruncated = page.Contents[:m.pageSize], true
		page.NextContinuationToken = page.Contents[m.pageSize-1].Key
	}
	_ = xml.NewEncoder(w).Encode(page)
}
