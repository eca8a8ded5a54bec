package sqlbackend

import (
	"cmp"
	"context"
	"time"

	"github.com/locker/locker/casbackend"
)

// run calls send, which executes one statement. It repeats a statement that the server rolled back
// because of a concurrent one. After a restart or a reset every idle connection is broken, so it also
// repeats the statement once for each of those.
func (s *store) run(ctx context.Context, send func(context.Context) error) error {
	idle := s.db.Stats().Idle
	defer time.AfterFunc(overdue, s.dropIdle).Stop()
	for {
		err := withGrace(ctx, send)
		switch kind := classify(err); {
		case err == nil, ctx.Err() != nil:
			return err
		case kind == rolledBack:
		case kind == brokenConnection && idle > 0:
			idle--
		case kind == readOnly:
			s.dropIdle()
			return s.explain(err)
		default:
			return s.explain(err)
		}
	}
}

// overdue is how long a statement may take before the other connections are suspected to be dead.
const overdue = time.Second

// dropIdle makes later statements use new connections, unless the pool is the application's.
func (s *store) dropIdle() {
	if s.ownsDB {
		s.db.SetMaxIdleConns(0)
		s.db.SetMaxIdleConns(max(2, s.db.Stats().MaxOpenConnections))
	}
}

// grace is how long a statement may outlive its context. Drivers interrupt a statement by closing
// its connection, and a wait that times out should not cost the pool a connection.
const grace = 50 * time.Millisecond

// withGrace calls send with a context that ends a little later than ctx.
func withGrace(ctx context.Context, send func(context.Context) error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	later, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(grace, cancel) })()
	err := send(later)
	return cmp.Or(ctx.Err(), err)
}

// exec executes an idempotent statement.
func (s *store) exec(ctx context.Context, statement string, args ...any) error {
	return s.run(ctx, func(ctx context.Context) error {
		_, err := s.db.ExecContext(ctx, statement, args...)
		return err
	})
}

// swap executes a conditional write and reports whether it changed a row.
func (s *store) swap(ctx context.Context, statement string, args ...any) (bool, error) {
	var rows int64
	var unknown error // from an earlier try, which may have changed the row
	err := s.run(ctx, func(ctx context.Context) error {
		result, err := s.db.ExecContext(ctx, statement, args...)
		if err == nil {
			rows, err = result.RowsAffected()
		} else if classify(err) != rolledBack {
			unknown = err
		}
		return err
	})
	if err == nil && rows == 0 {
		err = s.explain(unknown)
	}
	return rows > 0, err
}

// query executes a statement that selects the table's columns and the current time.
func (s *store) query(ctx context.Context, statement string, args ...any) ([]casbackend.Entry, error) {
	var entries []casbackend.Entry
	err := s.run(ctx, func(ctx context.Context) error {
		rows, err := s.db.QueryContext(ctx, statement, args...)
		if err != nil {
			return err
		}
		defer rows.Close()
		for entries = nil; rows.Next(); {
			var e casbackend.Entry
			var written, now int64
			if err := rows.Scan(&e.Key, &e.Version, &e.ID, &e.Holder, &e.Token, &e.TTL, &written, &now); err != nil {
				return err
			}
			e.Written, e.Now = time.UnixMicro(written), time.UnixMicro(now)
			entries = append(entries, e)
		}
		return rows.Err()
	})
	if err != nil {
		return nil, err
	}
	return entries, nil
}
