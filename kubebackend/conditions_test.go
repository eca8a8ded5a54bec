package kubebackend_test

import (
	"fmt"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/kubebackend"
)

// afterOpen runs a test in fake time, on a Backend that has no request in flight.
func afterOpen(t *testing.T, test func(*testing.T, *kubebackend.Backend, *inProcess)) {
	faketime.Test(t, func(t *testing.T) {
		b, p := openInProcess(t)
		synctest.Wait()
		test(t, b, p)
	})
}

// storedLease is the Lease of "key", with the record of recordKey. The server wrote it in 2003.
func storedLease(recordKey string) string {
	return fmt.Sprintf(`{"spec": {"renewTime": "2001-01-01T00:00:00Z"}, "metadata": {
		"name": %q, "annotations": {"locker/record": %q}, "managedFields": [
			{"manager": "kubectl", "time": "2002-01-01T00:00:00Z"},
			{"manager": "locker", "time": "2003-01-01T00:00:00Z"}]}}`,
		kubebackend.LeaseName("key"), `{"key": "`+recordKey+`"}`)
}

const dateIn2004 = "Thu, 01 Jan 2004 00:00:00 GMT"

func datedReply(code int, date, body string) fault {
	return func(w http.ResponseWriter, _ *http.Request) bool {
		w.Header().Set("Date", date)
		w.WriteHeader(code)
		fmt.Fprint(w, body)
		return true
	}
}

func TestAgeComesFromTheServer(t *testing.T) {
	afterOpen(t, func(t *testing.T, b *kubebackend.Backend, p *inProcess) {
		p.inject(datedReply(http.StatusOK, dateIn2004, storedLease("key")))
		e, err := b.Store().Get(t.Context(), "key")
		servertest.Must(t, err)
		if e.Written.Year() != 2003 {
			t.Errorf("Written = %v, want the server's time of our write", e.Written)
		}
		if e.Now.Year() != 2004 {
			t.Errorf("Now = %v, want the reply's Date", e.Now)
		}
	})
}

func TestUnusableReplyIsNotAFreeKey(t *testing.T) {
	afterOpen(t, func(t *testing.T, b *kubebackend.Backend, p *inProcess) {
		for name, reply := range map[string]fault{
			"a reply without a Date": datedReply(http.StatusOK, "", storedLease("key")),
			"another key's record":   datedReply(http.StatusOK, dateIn2004, storedLease("other")),
			"a proxy's 404":          datedReply(http.StatusNotFound, dateIn2004, "no route"),
		} {
			p.inject(reply)
			if _, err := b.Store().Get(t.Context(), "key"); err == nil {
				t.Errorf("Get has accepted %s", name)
			}
		}
	})
}

func TestProxysPageConfirmsNoWrite(t *testing.T) {
	afterOpen(t, func(t *testing.T, b *kubebackend.Backend, p *inProcess) {
		p.inject(datedReply(http.StatusOK, dateIn2004, "<html>"))
		if _, err := b.Store().Put(t.Context(), "key", "", casbackend.Record{}); err == nil {
			t.Error("Put has succeeded")
		}
	})
}

func TestReadBypassesTheServersCache(t *testing.T) {
	afterOpen(t, func(t *testing.T, b *kubebackend.Backend, p *inProcess) {
		p.inject(func(_ http.ResponseWriter, r *http.Request) bool {
			if r.URL.Query().Has("resourceVersion") {
				t.Errorf("a cache may answer %s", r.URL)
			}
			return false
		})
		_, err := b.Store().Get(t.Context(), "key")
		servertest.Must(t, err)
	})
}

func TestPutIsSentOnce(t *testing.T) {
	afterOpen(t, func(t *testing.T, b *kubebackend.Backend, p *inProcess) {
		writes := 0
		p.inject(func(w http.ResponseWriter, r *http.Request) bool {
			if r.Method != http.MethodPost {
				return false
			}
			writes++
			writeStatus(w, http.StatusInternalServerError, "request timed out")
			return true
		})
		if _, err := b.Store().Put(t.Context(), "key", "", casbackend.Record{}); err == nil || writes != 1 {
			t.Errorf("Put = %v after %d writes, want an error after one", err, writes)
		}
	})
}

// Time stands still here, so nothing else tells the two writes apart.
func TestEveryWriteChangesTheLease(t *testing.T) {
	afterOpen(t, func(t *testing.T, b *kubebackend.Backend, p *inProcess) {
		var version casbackend.Version
		put := func() string {
			var err error
			version, err = b.Store().Put(t.Context(), "key", version, casbackend.Record{Token: 1, TTL: time.Minute})
			servertest.Must(t, err)
			return fmt.Sprint(p.api.leases[kubebackend.LeaseName("key")].Metadata["annotations"])
		}
		if first, second := put(), put(); first == second {
			t.Errorf("a renewal has stored %s again", first)
		}
	})
}

func TestLaterPagesKeepTheTimeOfTheFirst(t *testing.T) {
	afterOpen(t, func(t *testing.T, b *kubebackend.Backend, p *inProcess) {
		lister := b.Store().(casbackend.Lister)
		p.inject(datedReply(http.StatusOK, dateIn2004, `{"metadata": {"continue": "more"}}`))
		_, cursor, err := lister.List(t.Context(), "")
		servertest.Must(t, err)
		p.inject(datedReply(http.StatusOK, "Sat, 01 Jan 2005 00:00:00 GMT", `{"items": [`+storedLease("key")+`]}`))
		entries, _, err := lister.List(t.Context(), cursor)
		servertest.Must(t, err)
		if len(entries) != 1 || entries[0].Now.Year() != 2004 {
			t.Errorf("the second page is %+v, want one entry as of 2004", entries)
		}
	})
}
