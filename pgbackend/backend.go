package pgbackend

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/outage"
	"github.com/locker/locker/internal/clock"
	"github.com/locker/locker/pgbackend/internal/pool"
	"github.com/locker/locker/pgbackend/internal/query"
	"github.com/locker/locker/pgbackend/internal/session"
	"github.com/locker/locker/pgbackend/internal/token"
)

var (
	_ locker.Locker    = (*Backend)(nil)
	_ locker.Inspector = (*Backend)(nil)
	_ locker.Breaker   = (*Backend)(nil)
	_ locker.Reviewer  = (*Backend)(nil)
	_ locker.Sharder   = (*Backend)(nil)

	_ locker.BatchExtender  = (*Backend)(nil)
	_ locker.BatchInspector = (*Backend)(nil)
)

const (
	name           = "postgres"
	entriesPerLock = 2 // in the server's lock table: the lock and its token marker

	// minTTL leaves a session time for a heartbeat before its idle timeout ends it.
	minTTL = 200 * time.Millisecond
	// granularity is the unit of idle_session_timeout.
	granularity = time.Millisecond
	// exitDelay is the time for the process of an expired session to exit, and for a waiter to wake.
	exitDelay = 150 * time.Millisecond

	// Sessions for records get up to a third of those that neither wait nor control.
	maxRecordSessions = 2
	// usualMaxLocks is the limit on a server with default settings.
	usualMaxLocks = 3000
)

// Backend is a [locker.Locker] on a PostgreSQL server.
type Backend struct {
	opts      Options
	fencing   locker.Fencing
	clock     clock.Clock
	tokens    *token.Source
	records   query.Records
	pool      *pool.Pool
	gate      *backend.Gate
	outages   *outage.Tracker
	tries     tryPlaces
	finished  backend.Finished
	closeOnce sync.Once

	mu       sync.Mutex              // also guards request and grant
	requests map[string]*request     // by ID, until nothing of them is left on the server
	grants   map[int64][]*grant      // by lock ID, oldest first
	joined   int                     // the number of grants with grant.joined
	rounds   map[int64]*readersRound // by lock ID

	keptSessions int       // the waiters' sessions that are exempt from rotation; see awaitRounds
	blocked      error     // set while a migration has locked the token sequence
	nextProbe    time.Time // when one attempt may check whether it still has

	latestTry *tryResult // nil before the first
}

// New returns a Backend that opens its own connections with config, which must come from
// [pgx.ParseConfig].
//
// New connects at once. It fails if the server is too old, is a standby, rejects the user, or is
// behind a pooler that is not in session mode. A read-only role can inspect locks, but its calls
// to Acquire fail.
func New(ctx context.Context, config *pgx.ConnConfig, opts Options) (*Backend, error) {
	b, err := newBackend(config, opts)
	if err != nil {
		return nil, wrap("open", "", err)
	}
	if err := b.connect(ctx); err != nil {
		b.shutdown()
		return nil, wrap("open", "", err)
	}
	return b, nil
}

// NewFromPool is like [New] with the pool's connection settings and, unless opts has one, its
// BeforeConnect hook. It takes no connections from the pool and runs none of its other hooks.
//
// It refuses a pool from [pgxpool.New2], which has no parsed settings to copy. Call New instead.
func NewFromPool(ctx context.Context, from *pgxpool.Pool, opts Options) (*Backend, error) {
	if from == nil {
		return nil, wrap("open", "", errors.New("nil pool"))
	}
	config := from.Config()
	if config.ConnConfig.BuildFrontend == nil { // New2Options is not yet part of pgx's stable API
		return nil, wrap("open", "", errors.New("cannot copy the settings of a pool from pgxpool.New2: "+
			"call pgbackend.New with a configuration from pgx.ParseConfig"))
	}
	if opts.BeforeConnect == nil {
		opts.BeforeConnect = ConnectHookFunc(config.BeforeConnect)
	}
	return New(ctx, config.ConnConfig, opts)
}

func newBackend(config *pgx.ConnConfig, opts Options) (*Backend, error) {
	if config == nil || config.BuildFrontend == nil {
		return nil, errors.New("the configuration must come from pgx.ParseConfig")
	}
	if err := opts.normalize(); err != nil {
		return nil, err
	}
	sequence, err := query.ParseSequence(opts.Sequence)
	if err != nil {
		return nil, err
	}
	b := &Backend{
		opts:     opts,
		clock:    clock.System(),
		gate:     backend.NewGate(),
		tokens:   &token.Source{Sequence: sequence, Create: !opts.WithoutDDL},
		records:  query.RecordsBeside(opts.Sequence, opts.Prefix),
		tries:    newTryPlaces(),
		requests: make(map[string]*request),
		grants:   make(map[int64][]*grant),
		rounds:   make(map[int64]*readersRound),
	}
	b.outages = &outage.Tracker{Gate: b.gate, Probe: b.probe}
	dialer := &session.Dialer{Config: config.Copy(), Sequence: sequence, HostMemory: session.DefaultHostMemory}
	if opts.BeforeConnect != nil {
		dialer.BeforeConnect = opts.BeforeConnect.BeforeConnect
	}
	spare := opts.MaxConns - opts.Waiters - 1 // one is the control session
	records := min(maxRecordSessions, spare/3)
	b.pool = pool.New(pool.Config{
		Dialer:     dialer,
		Tokens:     b.tokens,
		Holders:    spare - records,
		Records:    records,
		Waiters:    opts.Waiters,
		ListenFrom: listenFrom[opts.Listen],
		Name:       processName(config),
		Logger:     opts.Logger,
		Ended:      b.sessionEnded,
		Notified:   b.breakRequested,
	})
	return b, nil
}

// connect checks the server and settles the values that depend on it.
func (b *Backend) connect(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	control, err := b.pool.Control(ctx)
	if err != nil {
		return unanswered(err)
	}
	sequence, err := b.tokens.Find(ctx, control)
	inspectOnly := errors.Is(err, token.ErrReadOnly) // Acquire reports it
	if err != nil && !inspectOnly {
		return err
	}
	b.opts.MaxLocks = cmp.Or(b.opts.MaxLocks, defaultMaxLocks(control))
	b.fencing = locker.FencingCrash
	if sequence == 0 {
		b.fencing = locker.FencingRestart
	}
	if sequence == 0 && !inspectOnly {
		b.opts.Logger.WarnContext(ctx, b.noSequenceWarning())
	}
	return nil
}

// defaultMaxLocks leaves half of the lock table to the application. It leaves as little as a fifth
// if that is what 3,000 locks need, as on a server with default settings.
func defaultMaxLocks(s *session.Session) int {
	all := int(s.LockTable / entriesPerLock)
	usual := min(usualMaxLocks, all*4/5)
	return max(all/2, usual)
}

// processName identifies this process in application_name, which allows only printable ASCII.
func processName(config *pgx.ConnConfig) string {
	host, _ := os.Hostname() // the name is useful without it
	fallback := fmt.Sprintf("%s %s/%d", filepath.Base(os.Args[0]), host, os.Getpid())
	return strings.Map(func(r rune) rune {
		if r < ' ' || r > '~' {
			return '_'
		}
		return r
	}, cmp.Or(config.RuntimeParams["application_name"], fallback))
}

// LockID returns the advisory lock ID of a key: the first 64 bits of the SHA-256 hash of prefix, a
// NUL byte and key. pg_locks shows its upper half as classid and its lower half as objid, with
// objsubid 1. A program in any language can take the same lock.
func LockID(prefix, key string) int64 { return query.KeyOf(prefix, key).Lock }

// Capabilities implements [locker.Locker].
func (b *Backend) Capabilities() locker.Capabilities {
	return locker.Capabilities{
		Backend:     name,
		MinTTL:      minTTL,
		Granularity: granularity,
		Expiry:      pool.ListenDelay + exitDelay,
		EarlyFree:   locker.EarlyFreeDisconnect | locker.EarlyFreeRestart | locker.EarlyFreeFailover,
		Notifies:    true,
		Fencing:     b.fencing,
		ReportsLoss: true,
		Shared:      true,
	}
}

// Close implements [locker.Locker]. It ends the sessions, which frees all held locks.
func (b *Backend) Close() error {
	b.closeOnce.Do(b.shutdown)
	return nil
}

func (b *Backend) shutdown() {
	b.gate.Close()
	b.gate.Wait()
	b.revoke(locker.ReasonClosed, func(*grant) bool { return true })
	b.pool.Close()
}

// call runs the body of an exported method with a context that Close cancels, and wraps its error.
func (b *Backend) call(ctx context.Context, op, key string, body func(context.Context) error) error {
	ctx, leave, err := b.gate.Enter(ctx)
	if err != nil {
		return wrap(op, key, err)
	}
	defer leave()
	err = body(ctx)
	if err != nil && b.gate.Context().Err() != nil {
		return locker.ErrClosed
	}
	return wrap(op, key, backend.Interrupted(ctx, err))
}

// callToInspect is like call for an inspection.
func (b *Backend) callToInspect(ctx context.Context, key string, body func(context.Context) error) error {
	return b.call(ctx, "inspect", key, func(ctx context.Context) error {
		return b.outages.Read(ctx, func(ctx context.Context) error { return markOutage(body(ctx)) })
	})
}

// probe is the Probe of b.outages.
func (b *Backend) probe(ctx context.Context) error {
	_, err := b.inspect(ctx, outage.ProbeKey)
	return markOutage(err)
}

// await waits until done is closed or ctx ends.
func await(ctx context.Context, done <-chan struct{}) error {
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// awaitFor is like await, but also returns nil after d.
func awaitFor(ctx context.Context, done <-chan struct{}, d time.Duration) error {
	limited, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	if await(limited, done) == nil {
		return nil
	}
	return ctx.Err()
}

func isClosed(done <-chan struct{}) bool {
	select {
	case <-done:
		return true
	default:
		return false
	}
}
