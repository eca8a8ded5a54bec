package kubebackend_test

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/internal/test/servertest"
)

// A real server shows no difference, because its resourceVersions repeat only after a loss of data.
func TestDeleteNamesTheUID(t *testing.T) {
	t.Parallel()
	api, uids := newMock(), make(chan string, 1)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodDelete {
			api.ServeHTTP(w, r)
			return
		}
		var options struct{ Preconditions struct{ UID string } }
		if err := json.NewDecoder(r.Body).Decode(&options); err != nil {
			t.Error(err)
		}
		uids <- options.Preconditions.UID
	}))
	t.Cleanup(server.Close)
	store := open(t, "kubernetes://jobs?server="+server.URL, locker.Config{}).Store()
	version, err := store.Put(t.Context(), "k", "", casbackend.Record{Token: 1})
	servertest.Must(t, err)
	servertest.Must(t, store.(casbackend.Pruner).Prune(t.Context(), "k", version))
	if got := servertest.Receive(t, uids); got != "uid" {
		t.Errorf("the delete needs the UID %q, want the Lease's", got)
	}
}
