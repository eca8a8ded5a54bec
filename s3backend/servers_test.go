package s3backend_test

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/s3backend"
)

// This file imitates the servers and the settings of buckets that differ from a plain one.

// reject makes the mock fail the requests that match.
func reject(status int, code string, matches func(*http.Request) bool) func(http.ResponseWriter, *http.Request) bool {
	return func(w http.ResponseWriter, r *http.Request) bool {
		if !matches(r) {
			return false
		}
		fail(w, status, code)
		return true
	}
}

func isWrite(r *http.Request) bool { return r.Method == http.MethodPut }

func hasCRC32(r *http.Request) bool { return r.Header.Get("X-Amz-Checksum-Crc32") != "" }

func hasMD5(r *http.Request) bool { return r.Header.Get("Content-Md5") != "" }

var (
	rejectUpdates = reject(http.StatusPreconditionFailed, "PreconditionFailed", func(r *http.Request) bool {
		return isWrite(r) && r.Header.Get("If-Match") != ""
	})
	rejectQuotes = reject(http.StatusPreconditionFailed, "PreconditionFailed", func(r *http.Request) bool {
		return strings.HasPrefix(r.Header.Get("If-Match"), `"`)
	})
	denyWrites = reject(http.StatusForbidden, "AccessDenied", isWrite)
)

func TestServerWantsBareETag(t *testing.T) {
	t.Parallel()
	m := startMock(t)
	m.setIntercept(rejectQuotes)
	b := open(t, m.url+"&cleanup=true")
	useEveryCall(t, b)
	if got := review(t, b); got != "atomicity ok, versioning ok" {
		t.Error(got)
	}
}

func TestOpenNeedsACorrectWriteToSucceed(t *testing.T) {
	t.Parallel()
	ignoreBareETag := ignore(http.MethodPut, "If-Match")
	for text, intercept := range map[string]func(http.ResponseWriter, *http.Request) bool{
		"rejects a correct If-Match": rejectUpdates,
		"ignores If-Match": func(w http.ResponseWriter, r *http.Request) bool {
			return rejectQuotes(w, r) || ignoreBareETag(w, r)
		},
	} {
		m := startMock(t)
		m.setIntercept(intercept)
		_, err := locker.Open(t.Context(), m.url)
		if wantText(t, err, text); errors.Is(err, locker.ErrUnavailable) {
			t.Errorf("got an outage: %v", err)
		}
	}
}

func TestConcurrentOpensShareTheProbe(t *testing.T) {
	t.Parallel()
	for _, intercept := range []func(http.ResponseWriter, *http.Request) bool{nil, rejectQuotes} {
		m := startMock(t)
		m.setIntercept(intercept)
		var hosts sync.WaitGroup
		for i := range 16 {
			hosts.Go(func() {
				l, err := locker.OpenLocker(t.Context(), m.url, locker.Config{})
				if err == nil {
					defer l.Close()
					_, err = l.Acquire(t.Context(), request(strconv.Itoa(i)))
				}
				if err != nil {
					t.Error(err)
				}
			})
		}
		hosts.Wait()
	}
}

func TestChecksums(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		rejected         func(*http.Request) bool
		byURL, ownClient string // the checksum of a write
	}{
		"any":         {func(*http.Request) bool { return false }, "none", "CRC32"},
		"Object Lock": {func(r *http.Request) bool { return isWrite(r) && !hasCRC32(r) && !hasMD5(r) }, "CRC32", "CRC32"},
		"only MD5":    {func(r *http.Request) bool { return isWrite(r) && !hasMD5(r) }, "MD5", "MD5"},
		"none":        {func(r *http.Request) bool { return hasCRC32(r) || r.Header.Get("X-Amz-Checksum-Mode") != "" }, "none", "none"},
	} {
		for _, byURL := range []bool{true, false} {
			m, last := startMock(t), ""
			m.setIntercept(reject(http.StatusBadRequest, "InvalidRequest", func(r *http.Request) bool {
				switch {
				case hasCRC32(r):
					last = "CRC32"
				case hasMD5(r):
					last = "MD5"
				case isWrite(r):
					last = "none"
				}
				return c.rejected(r)
			}))
			var b *s3backend.Backend
			wanted := c.byURL
			if byURL {
				b = open(t, m.url)
			} else {
				b, wanted = openWith(t, ownClient(m)), c.ownClient
			}
			useEveryCall(t, b)
			m.locked(func() {
				if last != wanted {
					t.Errorf("%s, by URL %t: the checksum is %s, want %s", name, byURL, last, wanted)
				}
			})
		}
	}
}

func TestPolicyDemandsEncryption(t *testing.T) {
	t.Parallel()
	const key = "arn:aws:kms:eu-west-1:111122223333:key/1234"
	for params, headers := range map[string]string{
		"&sse=AES256":            "AES256 ",
		"&sse=aws:kms":           "aws:kms ",
		"&sse_kms_key_id=" + key: "aws:kms " + key,
		"&sse=aws:kms:dsse&sse_kms_key_id=" + key: "aws:kms:dsse " + key,
	} {
		m := startMock(t)
		m.setIntercept(reject(http.StatusForbidden, "AccessDenied", func(r *http.Request) bool {
			const header = "X-Amz-Server-Side-Encryption"
			return isWrite(r) && r.Header.Get(header)+" "+r.Header.Get(header+"-Aws-Kms-Key-Id") != headers
		}))
		_, err := open(t, m.url).Acquire(t.Context(), request("k"))
		wantText(t, err, "set sse")
		useEveryCall(t, open(t, m.url+params))
	}
}

func TestReadOnlyAccount(t *testing.T) {
	t.Parallel()
	m := startMock(t)
	m.setIntercept(denyWrites)
	open(t, m.url) // before there is a probe object
	m.setIntercept(nil)
	lease := acquire(t, open(t, m.url), "held")
	m.setIntercept(denyWrites)

	b := open(t, m.url)
	if held, err := b.Inspect(t.Context(), "held"); err != nil || held.Token != lease.Token {
		t.Errorf("Inspect = %+v, %v", held, err)
	}
	if got := review(t, b); got != "permissions warning" {
		t.Error(got)
	}
	_, err := b.Acquire(t.Context(), request("k"))
	wantText(t, err, "s3:PutObject")
	want(t, err, locker.ErrRefused)

	// The account may write now, but the server has not been tested yet.
	m.setIntercept(ignore(http.MethodPut, "If-Match"))
	_, err = b.Acquire(t.Context(), request("k"))
	wantText(t, err, "ignores If-Match")
	m.setIntercept(nil)
	acquire(t, b, "k")

	m.setIntercept(reject(http.StatusForbidden, "AccessDenied", func(*http.Request) bool { return true }))
	_, err = locker.Open(t.Context(), m.url)
	wantText(t, err, "s3:GetObject")
}

func TestTruncatedListings(t *testing.T) {
	t.Parallel()
	const probe = "<Contents><Key>app/locks/0</Key></Contents>"
	for name, c := range map[string]struct{ firstPage, failure string }{
		"empty page":       {firstPage: "<NextContinuationToken>app/</NextContinuationToken>"},
		"directory bucket": {firstPage: "<NextContinuationToken>app/</NextContinuationToken>" + probe},
		"no token":         {firstPage: probe},
		"no way on":        {failure: "truncated"},
	} {
		m := startMock(t)
		b := open(t, m.url)
		acquire(t, b, "held")
		want(t, b.Release(t.Context(), acquire(t, b, "unused")), nil)
		m.setIntercept(func(w http.ResponseWriter, r *http.Request) bool {
			switch query := r.URL.Query(); {
			case query.Has("start-after") && name == "directory bucket":
				fail(w, http.StatusNotImplemented, "NotImplemented")
			case !query.Has("list-type"), query.Has("continuation-token"), query.Has("start-after"):
				return false
			default:
				fmt.Fprintf(w, "<ListBucketResult><IsTruncated>true</IsTruncated>%s</ListBucketResult>", c.firstPage)
			}
			return true
		})
		var listed []string
		for h, err := range b.List(t.Context()) {
			if err != nil {
				h.Key = err.Error()
			}
			listed = append(listed, h.Key)
		}
		if len(listed) != 1 || !strings.Contains(listed[0], cmp.Or(c.failure, "held")) {
			t.Errorf("%s: List yielded %q", name, listed)
		}
		if name == "directory bucket" {
			m.advance(11 * time.Minute)
			if open(t, m.url+"&cleanup=true"); len(m.names()) != 2 {
				t.Errorf("the clean-up left %q", m.names())
			}
		}
	}
}
