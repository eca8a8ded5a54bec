package recipes_test

import (
	"context"
	"database/sql"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/examples/recipes"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/membackend"
)

// An itemList is a database with the table of a Pool. An item's input is its ID.
type itemList struct {
	t   *testing.T
	url string
	db  *sql.DB
}

func newItemList(t *testing.T, items int) itemList {
	t.Helper()
	db, url := newAccount(t)
	list := itemList{t: t, url: url, db: db}
	list.exec(recipes.ItemsTable)
	list.add(1, items)
	return list
}

func (l itemList) add(firstID, lastID int) {
	l.t.Helper()
	_, err := l.db.ExecContext(l.t.Context(), "INSERT INTO items SELECT id, id::text FROM generate_series($1::int, $2::int) id", firstID, lastID)
	must(l.t, err)
}

func (l itemList) exec(statement string) {
	l.t.Helper()
	_, err := l.db.ExecContext(l.t.Context(), statement)
	must(l.t, err)
}

// count returns the number of rows in the FROM clause from.
func (l itemList) count(from string) (rows int) {
	l.t.Helper()
	must(l.t, l.db.QueryRowContext(l.t.Context(), "SELECT count(*) FROM "+from).Scan(&rows))
	return rows
}

func (l itemList) want(rows int, from string) {
	l.t.Helper()
	if got := l.count(from); got != rows {
		l.t.Errorf("got %d rows, want %d: %s", got, rows, from)
	}
}

func (l itemList) awaitResults() {
	l.t.Helper()
	servertest.Eventually(l.t, "every item has a result", func() bool { return l.count("items WHERE result IS NULL") == 0 })
}

// runPool starts one worker. The function that it returns stops it.
func (l itemList) runPool(client *locker.Client, grace time.Duration, process func(context.Context, string) (string, error)) (stop func() error) {
	stopping, cancel := context.WithCancel(l.t.Context())
	pool := recipes.Pool{Client: client, DB: l.db, Process: process}
	result := make(chan error, 1)
	go func() { result <- pool.Run(stopping, 1, grace) }()
	return func() error {
		cancel()
		return servertest.Receive(l.t, result)
	}
}

func TestPoolSkipsWhatWasFinishedSinceItsList(t *testing.T) {
	list := newItemList(t, 5)
	began, proceed := make(chan string, 5), make(chan struct{})
	stop := list.runPool(newClient(t, membackend.NewStore()), patience, func(_ context.Context, input string) (string, error) {
		began <- input
		<-proceed
		return "ours", nil
	})
	servertest.Receive(t, began)
	list.exec("UPDATE items SET result = 'theirs' WHERE fence = 0")
	list.add(6, 6) // it is finished only after the first list
	close(proceed)
	list.awaitResults()
	must(t, stop())
	list.want(4, "items WHERE result = 'theirs'")
}

// The first holder has not noticed its loss, as if it had frozen just before the write.
func TestPoolRejectsAFormerHoldersResult(t *testing.T) {
	list := newItemList(t, 1)
	began, proceed := make(chan struct{}), make(chan struct{})
	stop := list.runPool(newClient(t, membackend.NewStore()), patience, func(context.Context, string) (string, error) {
		close(began)
		<-proceed
		return "late", nil
	})
	servertest.Receive(t, began)
	list.exec("UPDATE items SET fence = fence + 1, result = 'successor'")
	close(proceed)
	must(t, stop())
	list.want(1, "items WHERE result = 'successor'")
}

func TestPoolLeavesAnItemOfALaterHolder(t *testing.T) {
	list := newItemList(t, 1)
	list.exec("UPDATE items SET fence = 3")
	var tokens []uint64
	client, err := locker.New(membackend.NewStore().Locker(), locker.WithObserver(func(_ context.Context, e locker.Event) {
		if e.Kind == locker.EventRelease && errors.Is(e.Work, locker.ErrStaleToken) {
			tokens = append(tokens, e.Token)
		}
	}))
	must(t, err)
	calls := 0
	stop := list.runPool(client, patience, func(context.Context, string) (string, error) {
		calls++
		return "done", nil
	})
	list.awaitResults()
	must(t, stop())
	if calls != 1 || !slices.Equal(tokens, []uint64{1, 2}) {
		t.Errorf("Process was called %d times, and the tokens %v were stale; want one call, after tokens 1 and 2", calls, tokens)
	}
}

func TestPoolCancelsWorkThatOutlastsItsGrace(t *testing.T) {
	list, store := newItemList(t, 1), membackend.NewStore()
	began := make(chan struct{})
	stop := list.runPool(newClient(t, store), 10*time.Millisecond, func(ctx context.Context, _ string) (string, error) {
		close(began)
		<-ctx.Done()
		return "half", nil
	})
	servertest.Receive(t, began)
	wantIs(t, stop(), context.DeadlineExceeded)
	list.want(1, "items WHERE result IS NULL")
	if held := store.Holdings(); len(held) > 0 {
		t.Errorf("the server still has %v", held)
	}
}

func TestPoolGetsPastItemsThatFail(t *testing.T) {
	list := newItemList(t, 4)
	stop := list.runPool(newClient(t, membackend.NewStore()), patience, func(_ context.Context, input string) (string, error) {
		if input == "1" {
			return "", errHalfway
		}
		return "done", nil
	})
	servertest.Eventually(t, "the others are finished", func() bool { return list.count("items WHERE result = 'done'") == 3 })
	must(t, stop())
	list.want(1, "items WHERE id = 1 AND result IS NULL")
}
