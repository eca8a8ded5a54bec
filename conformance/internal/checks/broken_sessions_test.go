package checks

import (
	"context"
	"errors"
	"net"

	"github.com/locker/locker"
)

// sessions makes Lockers whose locks end with their connection, as in a database. The broken
// variant reacquires its locks after a reset.
func sessions(comesBack bool) fault {
	return func(f *faulty) {
		open, end := context.WithCancel(context.Background())
		f.close = end
		server, _ := locker.As[locker.Breaker](f.Locker)
		ended := new(leases)
		f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
			if comesBack {
				req.Lost = nil
			}
			lease, err := f.Locker.Acquire(ctx, req)
			if err != nil {
				return lease, err
			}
			here, there := net.Pipe()
			session, err := f.net.Connect(here)
			if err != nil {
				return lease, err
			}
			context.AfterFunc(open, func() { _ = session.Close() })
			go func() {
				_, _ = there.Read(make([]byte, 1)) // until the connection ends
				ended.put(lease.ID, lease)
				_ = server.Break(context.Background(), locker.Holding{Key: lease.Key, Token: lease.Token}) // it may have ended
			}()
			return lease, nil
		}
		f.extend = func(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
			fresh, err := f.Locker.Extend(ctx, lease)
			if _, reset := ended.get(lease.ID); reset && comesBack && errors.Is(err, locker.ErrLost) {
				return recreate(ctx, f, lease)
			}
			return fresh, err
		}
	}
}
