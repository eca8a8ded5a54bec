package sample

import (
	"context"
	"errors"
	"io/fs"
	"path"
	"strings"
	"testing"
	"time"

	"github.com/locker/locker"
)

// The names and values that every release used.
const (
	key    = "report"
	holder = "old"

	GuardKey   = "report.csv"
	GuardValue = "kept" // if the backend's guard stores values

	TicketTTL = time.Hour
)

// A Store is a server or directory that has one sample and nothing else.
type Store struct {
	URL string
	// Guard passes a token to the guard of GuardKey. If the guard accepts it and stores values, Guard
	// also checks the value. It is nil if the backend has no guard.
	Guard func(ctx context.Context, token uint64) error
}

// Run checks each sample in testdata/backend, in the Store that load returns for it.
func Run(t *testing.T, backend string, load func(*testing.T, Sample) Store) {
	t.Helper()
	names, err := fs.Glob(files, "testdata/"+backend+"/*.txt")
	must(t, err)
	if len(names) == 0 {
		t.Fatalf("there are no samples of %s", backend)
	}
	for _, file := range names {
		t.Run(strings.TrimSuffix(path.Base(file), ".txt"), func(t *testing.T) {
			s := read(t, file)
			s.check(t, load(t, s))
		})
	}
}

func (s Sample) check(t *testing.T, store Store) {
	client, err := locker.Open(t.Context(), store.URL, locker.WithNoWait())
	must(t, err)
	defer client.Close()
	switch s.kind {
	case "token", "floor": // these have only the next token to check
	case "guard":
		s.checkGuard(t, store)
	case "job":
		s.checkJob(t, client)
	case "smalljob":
		s.checkSmallJob(t, client)
	case "ticket":
		s.checkTicket(t, client)
	default:
		t.Fatalf("unknown kind of sample %q", s.kind)
	}

	lock, err := client.Acquire(t.Context(), key)
	must(t, err)
	if lock.Token() <= s.token {
		t.Errorf("the next token is %d, want more than %d", lock.Token(), s.token)
	}
	must(t, lock.Release(t.Context()))
}

func (s Sample) checkGuard(t *testing.T, store Store) {
	if err := store.Guard(t.Context(), s.token-1); !errors.Is(err, locker.ErrStaleToken) {
		t.Errorf("a lower token got %v, want ErrStaleToken", err)
	}
	must(t, store.Guard(t.Context(), s.token))
}

func (s Sample) checkTicket(t *testing.T, client *locker.Client) {
	held, err := client.Inspect(t.Context(), key)
	must(t, err)
	if held.Token != s.token || held.Holder != holder {
		t.Errorf("Inspect = %+v, want token %d of %q", held, s.token, holder)
	}
	lock, err := client.Attach(t.Context(), s.ticket)
	must(t, err)
	if lock.Key() != key || lock.Token() != s.token {
		t.Errorf("attached %q with token %d, want %q with %d", lock.Key(), lock.Token(), key, s.token)
	}
	must(t, lock.Release(t.Context()))
}
