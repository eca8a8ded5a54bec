package etcdbackend

import (
	"fmt"
	"testing"
	"time"

	"github.com/locker/locker"
)

func TestSweepDropsOnlyAbandonedRequests(t *testing.T) {
	var table requestTable
	open := func(id string) *request {
		r, err := table.open(nil, locker.Request{Key: "k", ID: id})
		if err != nil {
			t.Fatal(err)
		}
		return r
	}
	open("new")
	open("abandoned").lastUsed = time.Now().Add(-time.Hour)
	open("waiting").lastUsed = time.Now().Add(-time.Hour)
	if err := open("waiting").lock(t.Context(), nil); err != nil {
		t.Fatal(err)
	}
	for i := range 3000 {
		open(fmt.Sprint(i))
	}
	for id, want := range map[string]bool{"new": true, "waiting": true, "abandoned": false} {
		if kept := table.find(id) != nil; kept != want {
			t.Errorf("%s request: kept = %t, want %t", id, kept, want)
		}
	}
}
