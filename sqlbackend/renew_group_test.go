package sqlbackend_test

import (
	"context"
	"errors"
	"net"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/hint"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/sqlbackend"
)

func TestRenewalGroups(t *testing.T) {
	each(t, allServers, func(t *testing.T, d database) {
		t.Run("OwnResults", d.testRenewalsGetTheirOwnResults)
		t.Run("IdleConnection", d.testRenewalsShareAnIdleConnection)
		t.Run("FirstLogin", d.testRenewalStartsTheFirstLogin)
		t.Run("LateLogin", d.testRenewalsLogInNearTheDeadline)
		t.Run("SilentLogin", d.testRenewalDoesNotDependOnItsLogin)
		t.Run("FailedLateLogin", d.testRenewalOutlastsItsFailedLateLogin)
		t.Run("FailedLogin", d.testRenewalReportsItsFailedLogin)
		t.Run("FailedBehindSilentLogin", d.testRenewalReportsAFailedLoginBehindASilentOne)
		t.Run("SecondGroup", d.testRenewalsStayTogetherAfterAFailedGroup)
		t.Run("LostReply", d.testRenewalIsNotRefusedAfterALostReply)
		t.Run("LeftBeforeSending", d.testRenewalIsRefusedIfItLeavesEarly)
		t.Run("LeftAfterSending", d.testRenewalIsNotRefusedIfItLeavesLate)
		t.Run("Close", d.testCloseEndsAWaitingRenewal)
		t.Run("FewLocks", d.testClientWithFewLocksWaits)
		t.Run("ManyLocks", d.testClientWithManyLocksDoesNotWait)
		t.Run("FewLocksAgain", d.testReleasedLockDoesNotCount)
		t.Run("NoConnection", d.testRenewalWaitsWithoutAConnection)
		t.Run("ShortTTL", d.testShortTTLDoesNotWait)
		t.Run("Extend", d.testExtendDoesNotWait)
	})
}

// occupyPool is occupyConnections while a login seems to be under way.
func occupyPool(t *testing.T, b *sqlbackend.Backend) (free func()) {
	t.Helper()
	t.Cleanup(b.BeginLogin())
	return occupyConnections(t, b)
}

// occupyConnections keeps all connections in use. Free returns one of them as a statement does.
func occupyConnections(t *testing.T, b *sqlbackend.Backend) (free func()) {
	t.Helper()
	freePlace := b.TakePlace()
	b.DB().SetMaxOpenConns(1) // so Conn waits for any statement that is running
	defer b.DropIdle()        // restores the limit on idle connections
	defer b.DB().SetMaxOpenConns(8)
	conn, err := b.DB().Conn(t.Context())
	check(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return func() {
		check(t, conn.Close())
		freePlace()
	}
}

// startRenewal renews a lease as a Client with few locks does, if the lock has so much time left.
func startRenewal(ctx context.Context, b *sqlbackend.Backend, lease locker.Lease, left time.Duration) <-chan error {
	done := make(chan error, 1)
	go func() {
		_, err := b.Extend(hint.WithFewLocks(ctx, time.Now().Add(left)), lease)
		done <- err
	}()
	return done
}

func (d database) testRenewalsGetTheirOwnResults(t *testing.T) {
	b := open(t, d.url, locker.Config{})
	var shared sqlbackend.GroupCounts
	b.CountGroups(&shared)
	former := acquire(t, b, "reused")
	servertest.Release(t, b, former)
	current, other := acquire(t, b, "reused"), acquire(t, b, "other")
	free := occupyPool(t, b)

	lost := startRenewal(t.Context(), b, former, time.Minute)
	var kept []<-chan error
	for _, lease := range []locker.Lease{current, other, other} { // the last is a retry
		kept = append(kept, startRenewal(t.Context(), b, lease, time.Minute))
	}
	awaitGathered(t, b, 4)
	free()
	if err := servertest.Receive(t, lost); !errors.Is(err, locker.ErrLost) {
		t.Errorf("the renewal of a former lease returned %v, want ErrLost", err)
	}
	for _, done := range kept {
		check(t, servertest.Receive(t, done))
	}
	if got := shared.Renewals.Load(); got != 4 {
		t.Errorf("%d renewals shared a statement, want 4", got)
	}
}

// Of several renewals that see one idle connection, all but the first would otherwise log in, or queue singly.
func (d database) testRenewalsShareAnIdleConnection(t *testing.T) {
	b := open(t, d.url, locker.Config{})
	var shared sqlbackend.GroupCounts
	b.CountGroups(&shared)
	lease := acquire(t, b, t.Name())
	servertest.Eventually(t, "a connection is idle", func() bool { return b.DB().Stats().Idle > 0 })
	t.Cleanup(b.BeginLogin())
	resume := b.DelayRenewalGroups()
	first := startRenewal(t.Context(), b, lease, time.Minute)
	second := startRenewal(t.Context(), b, lease, time.Minute)
	awaitGathered(t, b, 2)
	resume()
	check(t, servertest.Receive(t, first))
	check(t, servertest.Receive(t, second))
	if got := shared.Renewals.Load(); got != 2 {
		t.Errorf("%d renewals shared a statement, want 2", got)
	}
}

func (d database) testRenewalsLogInNearTheDeadline(t *testing.T) {
	b := open(t, d.url, locker.Config{})
	lease := acquire(t, b, t.Name())
	occupyPool(t, b)
	ctx, cancel := context.WithTimeout(t.Context(), 6*time.Second)
	defer cancel()
	check(t, servertest.Receive(t, startRenewal(ctx, b, lease, time.Minute)))
	if deadline, _ := ctx.Deadline(); time.Until(deadline) > 5*time.Second {
		t.Errorf("the renewal logged in with %v left, want at most 5s", time.Until(deadline))
	}
}

// With slow commits and quick logins, a wait would only cost time.
func (d database) testRenewalStartsTheFirstLogin(t *testing.T) {
	b := open(t, d.url, locker.Config{})
	lease := acquire(t, b, t.Name())
	occupy(t, b.DB(), 3)
	done := startRenewal(t.Context(), b, lease, time.Minute)
	servertest.Eventually(t, "the renewal ends, or waits", func() bool { return len(done) > 0 || b.Gathered() > 0 })
	if len(done) == 0 {
		t.Fatal("the renewal waits, although no login is under way")
	}
	check(t, <-done)
}

// After a restart, the first Clients of a fleet would otherwise fill the server, and the last lose their locks.
func (d database) testRenewalWaitsWithoutAConnection(t *testing.T) {
	b := open(t, d.url, locker.Config{})
	lease := acquire(t, b, t.Name())
	servertest.Eventually(t, "no connection is open", func() bool {
		b.DropIdle()
		return b.DB().Stats().OpenConnections == 0
	})
	endLogin := b.BeginLogin()
	done := startRenewal(t.Context(), b, lease, time.Minute)
	awaitGathered(t, b, 1)
	endLogin()
	check(t, servertest.Receive(t, done))
}

func (d database) testCloseEndsAWaitingRenewal(t *testing.T) {
	b := open(t, d.url, locker.Config{})
	lease := acquire(t, b, t.Name())
	occupyPool(t, b)
	done := startRenewal(t.Context(), b, lease, time.Minute)
	awaitGathered(t, b, 1)
	check(t, b.Close())
	if err := servertest.Receive(t, done); !errors.Is(err, locker.ErrClosed) {
		t.Errorf("got %v, want ErrClosed", err)
	}
}

// withoutLogins returns a Backend with a lease. Its further dials end with the error of fail.
func (d database) withoutLogins(t *testing.T, fail func() error) (*sqlbackend.Backend, locker.Lease) {
	t.Helper()
	var failing atomic.Bool
	b := open(t, d.url, locker.Config{Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
		if failing.Load() {
			return nil, fail()
		}
		return new(net.Dialer).DialContext(ctx, network, addr)
	}})
	defer failing.Store(true)
	return b, acquire(t, b, t.Name())
}

func (d database) testRenewalDoesNotDependOnItsLogin(t *testing.T) {
	var dialed atomic.Bool
	b, lease := d.withoutLogins(t, func() error {
		dialed.Store(true)
		<-t.Context().Done()
		return net.ErrClosed
	})
	free := occupyPool(t, b)
	done := startRenewal(t.Context(), b, lease, time.Second)
	servertest.Eventually(t, "the renewal dials", dialed.Load)
	free()
	check(t, servertest.Receive(t, done))
}

func (d database) testRenewalOutlastsItsFailedLateLogin(t *testing.T) {
	var dialed atomic.Bool
	b, lease := d.withoutLogins(t, func() error {
		dialed.Store(true)
		return errors.New("no route")
	})
	free := occupyPool(t, b)
	done := startRenewal(t.Context(), b, lease, time.Second)
	servertest.Eventually(t, "the renewal dials", dialed.Load)
	time.Sleep(1500 * time.Millisecond) // a failed login first waits a second for an open connection
	awaitGathered(t, b, 1)
	free()
	check(t, servertest.Receive(t, done))
}

func (d database) testRenewalReportsItsFailedLogin(t *testing.T) {
	b, lease := d.withoutLogins(t, func() error { return errors.New("no route") })
	occupyConnections(t, b)
	endLogin := b.BeginLogin()
	done := startRenewal(t.Context(), b, lease, time.Minute)
	awaitGathered(t, b, 1)
	endLogin()
	wantError(t, servertest.Receive(t, done), "no route")
}

// The silent login hides the cause only until its dial times out.
func (d database) testRenewalReportsAFailedLoginBehindASilentOne(t *testing.T) {
	silence, timeOut := context.WithCancel(t.Context())
	defer timeOut()
	var dials atomic.Int32
	b, lease := d.withoutLogins(t, func() error {
		if dials.Add(1) > 1 {
			return errors.New("no route")
		}
		<-silence.Done()
		return context.DeadlineExceeded
	})
	occupyConnections(t, b)
	startRenewal(t.Context(), b, lease, time.Minute)
	servertest.Eventually(t, "the first renewal dials", func() bool { return dials.Load() > 0 })
	done := startRenewal(t.Context(), b, lease, time.Second)
	servertest.Eventually(t, "the late login fails", func() bool { return dials.Load() > 1 })
	awaitGathered(t, b, 1)
	timeOut()
	wantError(t, servertest.Receive(t, done), "no route")
}

// The first group spoils the only connection, so the second depends on its own late login.
func (d database) testRenewalsStayTogetherAfterAFailedGroup(t *testing.T) {
	b := open(t, d.url, locker.Config{})
	b.LoseRenewalReply(func() {})
	var shared sqlbackend.GroupCounts
	b.CountGroups(&shared)
	one, other := acquire(t, b, t.Name()+"1"), acquire(t, b, t.Name()+"2")
	free := occupyPool(t, b)
	first := startRenewal(t.Context(), b, one, 9*time.Second)
	second := startRenewal(t.Context(), b, other, 9*time.Second)
	awaitGathered(t, b, 2)
	free()
	check(t, servertest.Receive(t, first))
	check(t, servertest.Receive(t, second))
	if got := shared.Renewals.Load(); got != 4 {
		t.Errorf("%d renewals shared a statement, want 2 in each of 2 groups", got)
	}
}

func (d database) testRenewalIsNotRefusedAfterALostReply(t *testing.T) {
	b, lease := d.withoutLogins(t, func() error { return errors.New("no route") })
	free := occupyConnections(t, b)
	endLogin := b.BeginLogin()
	b.LoseRenewalReply(endLogin)
	done := startRenewal(t.Context(), b, lease, time.Minute)
	awaitGathered(t, b, 1)
	free()
	err := servertest.Receive(t, done)
	wantError(t, err, "no route")
	if errors.Is(err, locker.ErrRefused) {
		t.Errorf("%v matches ErrRefused, although the group has written", err)
	}
}

func (d database) testRenewalIsRefusedIfItLeavesEarly(t *testing.T) {
	b := open(t, d.url, locker.Config{})
	lease := acquire(t, b, t.Name())
	occupyPool(t, b)
	ctx, cancel := context.WithCancel(t.Context())
	done := startRenewal(ctx, b, lease, time.Minute)
	awaitGathered(t, b, 1)
	cancel()
	if err := servertest.Receive(t, done); !errors.Is(err, context.Canceled) || !errors.Is(err, locker.ErrRefused) {
		t.Errorf("got %v, want context.Canceled with ErrRefused", err)
	}
}

func (d database) testRenewalIsNotRefusedIfItLeavesLate(t *testing.T) {
	b := open(t, d.url, locker.Config{})
	lease := acquire(t, b, t.Name())
	ctx, cancel := context.WithCancel(t.Context())
	b.LoseRenewalReply(func() {
		cancel()
		<-t.Context().Done()
	})
	free := occupyPool(t, b)
	done := startRenewal(ctx, b, lease, time.Minute)
	awaitGathered(t, b, 1)
	free()
	if err := servertest.Receive(t, done); !errors.Is(err, context.Canceled) || errors.Is(err, locker.ErrRefused) {
		t.Errorf("got %v, want context.Canceled without ErrRefused", err)
	}
}

// clientWithLocks returns a Client with n locks that are not renewed soon.
func clientWithLocks(t *testing.T, b *sqlbackend.Backend, n int) *locker.Client {
	t.Helper()
	client, err := locker.New(b, locker.WithTTL(time.Hour))
	check(t, err)
	t.Cleanup(func() { _ = client.Close() })
	for i := range n {
		_, err := client.Acquire(t.Context(), t.Name()+strconv.Itoa(i))
		check(t, err)
	}
	return client
}

// holdWithHeartbeat takes n locks on a new Client, and returns the last. Only that one is renewed soon.
func holdWithHeartbeat(t *testing.T, b *sqlbackend.Backend, n int, heartbeat time.Duration, opts ...locker.Option) *locker.Lock {
	t.Helper()
	client := clientWithLocks(t, b, n-1)
	lock, err := client.Acquire(t.Context(), t.Name(), append(opts, locker.WithHeartbeat(heartbeat))...)
	check(t, err)
	return lock
}

// renewsInGroup occupies b, calls trigger, and reports whether the lock's next renewal waits in a group.
func renewsInGroup(t *testing.T, b *sqlbackend.Backend, lock *locker.Lock, trigger func()) (waits bool) {
	t.Helper()
	defer occupyPool(t, b)()
	before := lock.Deadline()
	go trigger()
	servertest.Eventually(t, "the lock is renewed, or waits", func() bool {
		waits = b.Gathered() > 0
		return waits || lock.Deadline().After(before)
	})
	return waits
}

func (d database) testClientWithFewLocksWaits(t *testing.T) {
	b := open(t, d.url, locker.Config{})
	if !renewsInGroup(t, b, holdWithHeartbeat(t, b, 32, time.Second), func() {}) {
		t.Error("the renewal has opened a connection")
	}
}

func (d database) testClientWithManyLocksDoesNotWait(t *testing.T) {
	b := open(t, d.url, locker.Config{})
	if renewsInGroup(t, b, holdWithHeartbeat(t, b, 33, time.Second), func() {}) {
		t.Error("the renewal waits for a connection")
	}
}

func (d database) testReleasedLockDoesNotCount(t *testing.T) {
	b := open(t, d.url, locker.Config{})
	client := clientWithLocks(t, b, 31)
	lock, err := client.Acquire(t.Context(), t.Name(), locker.WithHeartbeat(time.Second))
	check(t, err)
	check(t, client.Do(t.Context(), t.Name()+"/33rd", func(context.Context, *locker.Lock) error { return nil }))
	if !renewsInGroup(t, b, lock, func() {}) {
		t.Error("the renewal has opened a connection")
	}
}

func (d database) testShortTTLDoesNotWait(t *testing.T) {
	for ttl, want := range map[time.Duration]bool{14 * time.Second: false, 15 * time.Second: true} {
		t.Run(ttl.String(), func(t *testing.T) {
			b := open(t, d.url, locker.Config{})
			lock := holdWithHeartbeat(t, b, 1, time.Second, locker.WithTTL(ttl))
			if got := renewsInGroup(t, b, lock, func() {}); got != want {
				t.Errorf("the renewal waits for a connection: got %t, want %t", got, want)
			}
		})
	}
}

func (d database) testExtendDoesNotWait(t *testing.T) {
	b := open(t, d.url, locker.Config{})
	lock := holdWithHeartbeat(t, b, 1, time.Minute)
	if renewsInGroup(t, b, lock, func() { _ = lock.Extend(t.Context()) }) { // its deadline shows the result
		t.Error("Extend waits for a connection")
	}
}

// renewLargeGroup renews 1,250 leases in one group, which it sends after a call of gathered.
func (d database) renewLargeGroup(t *testing.T, gathered func()) {
	t.Helper()
	const batches, size = 5, 250
	b := open(t, d.url, locker.Config{})
	leases := make([]locker.Lease, batches*size)
	for i := range leases {
		leases[i] = acquire(t, b, strconv.Itoa(i))
	}
	free := occupyPool(t, b)
	mayWait := hint.WithFewLocks(t.Context(), time.Now().Add(time.Minute))
	results := make(chan []locker.ExtendResult, batches)
	for batch := range slices.Chunk(leases, size) {
		go func() { results <- b.ExtendBatch(mayWait, batch) }()
	}
	awaitGathered(t, b, batches)
	gathered()
	free()
	for range batches {
		for _, r := range servertest.Receive(t, results) {
			check(t, r.Err)
		}
	}
}

func TestLargeRenewalGroupTakesFewStatements(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	d := startMariaDB(t)
	statements := func() (n int) {
		check(t, d.QueryRowContext(t.Context(), "SHOW GLOBAL STATUS LIKE 'Questions'").Scan(new(string), &n))
		return n
	}
	var before int
	d.renewLargeGroup(t, func() { before = statements() })
	if n := statements() - before; n > 20 {
		t.Errorf("the group took %d statements, want a few", n)
	}
}

// Whether MariaDB scans the table for a subquery depends on its statistics, so the test counts the keys.
func TestRenewalGroupStaysBelowMariaDBsSubquery(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	d := startMariaDB(t, "--log-output=TABLE")
	d.renewLargeGroup(t, func() {
		_, err := d.ExecContext(t.Context(), "SET GLOBAL general_log = ON")
		check(t, err)
	})
	var keys, threshold int
	check(t, d.QueryRowContext(t.Context(), `
		SELECT max(length(argument) - length(replace(argument, ' WHEN ', 'WHEN '))), @@in_predicate_conversion_threshold
		FROM mysql.general_log WHERE argument LIKE '/* locker %'`).Scan(&keys, &threshold))
	const oneBatch = 256 // with its padding
	if keys <= oneBatch || keys >= threshold {
		t.Errorf("the largest statement has %d keys, want more than %d and fewer than %d", keys, oneBatch, threshold)
	}
}

func TestRenewalsAreNotSharedWithoutSkipLocked(t *testing.T) {
	t.Parallel()
	d := startMariaDB(t, "--log-bin=log", "--binlog-format=STATEMENT", "--server-id=1")
	b := open(t, d.url, locker.Config{})
	if renewsInGroup(t, b, holdWithHeartbeat(t, b, 1, time.Second), func() {}) {
		t.Error("the renewal waits in a group, which one locked row would block")
	}
}

func TestRenewalsDoNotWaitOnTheApplicationsPool(t *testing.T) {
	t.Parallel()
	d := startPostgres(t)
	b, err := sqlbackend.New(t.Context(), d.DB, d.dialect, sqlbackend.Options{})
	check(t, err)
	t.Cleanup(func() { _ = b.Close() })
	if renewsInGroup(t, b, holdWithHeartbeat(t, b, 1, time.Second), func() {}) {
		t.Error("the renewal waits for a connection that the application has")
	}
}
