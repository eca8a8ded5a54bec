package recipes

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/locker/locker"
)

// ItemsTable creates the list of a [Pool], in PostgreSQL. An item is pending until it has a result.
const ItemsTable = `
CREATE TABLE items (id bigint PRIMARY KEY, input text NOT NULL, result text, fence bigint NOT NULL DEFAULT 0);
CREATE INDEX ON items (id) WHERE result IS NULL;
`

// A Pool is one process's part of the workers that share the table [ItemsTable].
type Pool struct {
	Client *locker.Client
	DB     *sql.DB

	// Process computes an item's result. It is called again after an error, a crash or a lost lock, so it must be
	// safe to repeat. Only one result is stored. To give up on an item, return a result that says so.
	Process func(ctx context.Context, input string) (string, error)
}

// errNotPending means that another worker has finished an item since it was listed.
var errNotPending = errors.New("the item is no longer pending")

// Run works on pending items until stopping is done. It then gives the running items grace to finish, and shuts
// the Client down.
func (p *Pool) Run(stopping context.Context, workers int, grace time.Duration) error {
	var running sync.WaitGroup
	for range workers {
		running.Go(func() { p.work(stopping) })
	}
	<-stopping.Done()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(stopping), grace)
	defer cancel()
	err := p.Client.Shutdown(ctx) // cancels the work when the time is up
	running.Wait()                // each lock is held until its work has returned
	return err
}

func (p *Pool) work(stopping context.Context) {
	for stopping.Err() == nil {
		finished, err := p.tryPending(stopping)
		if err != nil && stopping.Err() == nil {
			slog.Error("cannot work on items", "error", err)
		}
		if finished == 0 {
			pause(stopping, time.Second)
		}
	}
}

// tryPending tries some of the pending items, and returns how many it has finished.
func (p *Pool) tryPending(stopping context.Context) (finished int, err error) {
	ids, err := p.pending(stopping)
	if err != nil {
		return 0, err
	}
	for _, id := range ids {
		err := p.Client.Do(context.WithoutCancel(stopping), fmt.Sprint("item/", id), func(ctx context.Context, lock *locker.Lock) error {
			return p.finish(ctx, id, lock.Token())
		}, locker.WithNoWait())
		switch {
		case err == nil:
			finished++
		case errors.Is(err, locker.ErrHeld), errors.Is(err, errNotPending): // another worker was first
		case errors.Is(err, locker.ErrClosed), errors.Is(err, locker.ErrUnavailable):
			return finished, err
		default:
			slog.Error("item failed", "id", id, "error", err) // it is tried again, unless it has a result
			pause(stopping, 100*time.Millisecond)             // spares a service that is down
		}
	}
	return finished, nil
}

// pending lists items in random order, so that workers seldom collide, and items that keep failing block no others.
func (p *Pool) pending(ctx context.Context) ([]int64, error) {
	rows, err := p.DB.QueryContext(ctx, "SELECT id FROM items WHERE result IS NULL ORDER BY random() LIMIT 100")
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	var ids []int64
	for rows.Next() {
		var id int64
		if err := rows.Scan(&id); err != nil {
			return nil, err
		}
		ids = append(ids, id)
	}
	return ids, rows.Err()
}

// finish runs under the item's lock.
func (p *Pool) finish(ctx context.Context, id int64, token uint64) error {
	// The list may be stale, so read the item again. The same statement shuts out former holders.
	const claim = "UPDATE items SET fence = GREATEST(fence, $1) WHERE id = $2 AND result IS NULL RETURNING input, fence"
	var input string
	var fence uint64
	switch err := p.DB.QueryRowContext(ctx, claim, token, id).Scan(&input, &fence); {
	case errors.Is(err, sql.ErrNoRows):
		return errNotPending
	case err != nil:
		return err
	case fence > token:
		return locker.ErrStaleToken // a later holder has claimed the item
	}
	result, err := p.Process(ctx, input)
	if err != nil {
		return err
	}
	const store = "UPDATE items SET result = $3 WHERE id = $2 AND fence = $1 RETURNING id"
	err = p.DB.QueryRowContext(ctx, store, token, id, result).Scan(&id)
	if errors.Is(err, sql.ErrNoRows) {
		return locker.ErrStaleToken
	}
	return err
}

func pause(ctx context.Context, d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
}
