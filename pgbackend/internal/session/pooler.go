package session

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/locker/locker/internal/backend/pgerr"
	"github.com/locker/locker/pgbackend/internal/query"
	"github.com/locker/locker/pgbackend/internal/wire"
)

// ErrMoved reports a pooler that does not keep a client on one server session. It may share
// sessions among clients, or balance statements over several servers.
var ErrMoved = errors.New("a connection pooler moves statements between server sessions: " +
	"connect directly, set pool_mode=session in PgBouncer or load_balance_mode=off in Pgpool-II, " +
	"or switch every client to postgres+table:// " +
	"(package sqlbackend; LockTx works in transaction mode)")

// errReachedStandby reports a pooler that has sent a statement to a standby. The cause is load
// balancing or a failover, so it is an outage.
var errReachedStandby = fmt.Errorf("%w; if the URL already names the primary, %w", ErrStandby, ErrMoved)

// probeTimeout is how long the probe waits for its notification.
const probeTimeout = 2 * time.Second

// probe proves that the pooler keeps s attached to its server session between transactions.
//
// The proof is a notification that arrives while s is idle. A transaction pooler cannot deliver
// one, however busy it is, because an idle client has no server session there.
func (d *Dialer) probe(ctx context.Context, s *Session, label string, notifications <-chan string) error {
	other, err := d.connect(ctx, label, func(string) {})
	if err != nil {
		return err
	}
	defer other.Close()
	if err := scan(ctx, other, query.PID, new(int64)); err != nil {
		return fmt.Errorf("the pooler has no free session: %w", err)
	}
	// Some proxies pin a client to a session once it listens, so read the process ID again.
	if err := scan(ctx, s.Conn, query.ProbeListen, &s.ServerPID); err != nil {
		return err
	}
	err = comparePIDs(ctx, s, other)
	if err == nil {
		err = awaitNotification(ctx, other, notifications)
	}
	unlistenErr := scan(ctx, s.Conn, query.ProbeUnlisten, new(int64))
	if err != nil {
		return err
	}
	return unlistenErr
}

// comparePIDs exposes most transaction poolers without waiting for probeTimeout. While other is
// in a transaction it occupies a session, which is often the one that s used last.
func comparePIDs(ctx context.Context, s *Session, other *wire.Conn) error {
	var theirs, during, after int64
	err := scan(ctx, other, query.ProbeBegin, &theirs)
	if pgerr.Code(err) == wire.ProtocolViolation { // statement mode refuses transactions
		return ErrMoved
	}
	if err == nil && theirs != s.ServerPID {
		err = scan(ctx, s.Conn, query.PID, &during)
	}
	if err == nil {
		err = scan(ctx, other, query.ProbeCommit, &theirs)
	}
	if err == nil {
		err = scan(ctx, s.Conn, query.PID, &after)
	}
	moved := during != s.ServerPID || after != s.ServerPID
	if err == nil && moved {
		return ErrMoved
	}
	return err
}

func awaitNotification(ctx context.Context, sender *wire.Conn, notifications <-chan string) error {
	for len(notifications) > 0 { // make room: other clients probe on the same channel
		<-notifications
	}
	want := rand.Text()
	reply := sender.Send(query.ProbeNotify(want))
	timeout := time.NewTimer(probeTimeout)
	defer timeout.Stop()
	for {
		select {
		case got := <-notifications:
			if got == want {
				return nil
			}
		case <-timeout.C:
			if sender.Delay() > 0 {
				return ErrNoReply
			}
			if err := reply.Wait(ctx); err != nil {
				return err
			}
			return ErrMoved
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
