package recipes_test

import (
	"bytes"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/lib/pq"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/membackend"
	"github.com/locker/locker/pgbackend"
	"github.com/locker/locker/sqlbackend"
)

const (
	accounts, openingBalance = 3, 1_000_000
	tellers, transfersEach   = 4, 21
	// slowCommit is how long an interrupted commit is under way. The next holder reads meanwhile, unless a guard stops it.
	slowCommit = 60 * time.Millisecond
)

// A ledger is a transaction, on any driver.
type ledger struct {
	read  func(query string) (int, error)
	write func(statement string) error
}

// transfer reads and then writes each balance, so only the locks and their guards keep the sum.
func (l ledger) transfer(from, to string, amount int) error {
	fromBalance, fromErr := l.read("SELECT balance FROM accounts WHERE id = '" + from + "'")
	toBalance, toErr := l.read("SELECT balance FROM accounts WHERE id = '" + to + "'")
	if err := errors.Join(fromErr, toErr); err != nil {
		return err
	}
	const update = "UPDATE accounts SET balance = %d WHERE id = '%s'"
	if err := l.write(fmt.Sprintf(update, fromBalance-amount, from)); err != nil {
		return err
	}
	return l.write(fmt.Sprintf(update, toBalance+amount, to))
}

type (
	guardedLedger func(ctx context.Context, locks map[string]*locker.Lock, work func(ledger) error) error
	dialer        func(ctx context.Context, network, addr string) (net.Conn, error)
)

// A bank is a database, and a driver with which its tellers connect.
type bank struct {
	admin   *sql.DB
	connect func(*testing.T, dialer) guardedLedger
}

// testTransfers interrupts the commits of concurrent transfers among a few accounts.
func testTransfers(t *testing.T) {
	for name, open := range map[string]func(*testing.T) bank{"pgx": bankOnPgx, "lib-pq": bankOnLibPQ, "mariadb": bankOnMariaDB} {
		t.Run(name, func(t *testing.T) {
			b := open(t)
			t.Run("every key guarded", func(t *testing.T) {
				if gained, err := b.play(t, true); gained != 0 || err != nil {
					t.Errorf("the sum changed by %d, and transfers failed with: %v", gained, err)
				}
			})
			t.Run("first key guarded", func(t *testing.T) {
				if gained, _ := b.play(t, false); gained == 0 { // these transfers can deadlock too
					t.Error("no update was lost, so the test cannot show that the other guards work")
				}
			})
		})
	}
}

// play returns by how much the sum has changed, and the errors that no interruption explains.
func (b bank) play(t *testing.T, guardAll bool) (gained int, _ error) {
	for _, statement := range []string{"DELETE FROM locker_guards", "DELETE FROM accounts"} {
		_, err := b.admin.ExecContext(t.Context(), statement)
		must(t, err)
	}
	for id := range accounts {
		_, err := b.admin.ExecContext(t.Context(), fmt.Sprintf("INSERT INTO accounts VALUES ('%d', %d)", id, openingBalance))
		must(t, err)
	}
	store, errs := membackend.NewStore(), make([]error, tellers)
	var working sync.WaitGroup
	for i := range tellers {
		tl := &teller{store: store, client: newClient(t, store), network: conformance.NewNetwork(), guardAll: guardAll}
		tl.guarded = b.connect(t, tl.dial)
		t.Cleanup(func() { _ = tl.network.Close() })
		working.Go(func() { errs[i] = tl.work(t.Context(), rand.New(rand.NewPCG(1, uint64(i)))) })
	}
	working.Wait()
	var sum int
	must(t, b.admin.QueryRowContext(t.Context(), "SELECT sum(balance) FROM accounts").Scan(&sum))
	return sum - accounts*openingBalance, errors.Join(errs...)
}

// A teller is a process that makes one transfer at a time.
type teller struct {
	store    *membackend.Store
	client   *locker.Client
	network  *conformance.Network // leads to the database
	guarded  guardedLedger
	guardAll bool

	mu       sync.Mutex
	atCommit func() // interrupts the present transfer; nil if there is nothing left to do
}

// work lets the caller of every third transfer hang up, and makes every third lose a lock.
func (tl *teller) work(ctx context.Context, random *rand.Rand) error {
	var errs []error
	for n := range transfersEach {
		pair := random.Perm(accounts)
		from, to := fmt.Sprint(pair[0]), fmt.Sprint(pair[1])
		request, hangUp := context.WithTimeout(ctx, patience)
		loseLock := func() { tl.store.Lose(to, locker.ReasonTaken) }
		interrupt := []func(){nil, hangUp, loseLock}[n%3]
		var healed sync.WaitGroup
		if interrupt != nil {
			tl.swapAtCommit(func() {
				tl.network.Hold()
				healed.Go(func() {
					time.Sleep(slowCommit / 6) // the commit is on its way by then
					interrupt()
					time.Sleep(slowCommit)
					tl.network.Heal()
				})
			})
		}
		err := tl.transfer(request, from, to, 1+random.IntN(1000))
		unfinished := tl.swapAtCommit(nil) != nil
		healed.Wait()
		hangUp()
		if interrupted := interrupt != nil && !unfinished; !interrupted || strings.Contains(strings.ToLower(fmt.Sprint(err)), "deadlock") {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

func (tl *teller) transfer(ctx context.Context, from, to string, amount int) error {
	return tl.client.DoAll(ctx, []string{from, to}, func(ctx context.Context, locks map[string]*locker.Lock) error {
		if !tl.guardAll {
			locks = map[string]*locker.Lock{from: locks[from]}
		}
		return tl.guarded(ctx, locks, func(l ledger) error { return l.transfer(from, to, amount) })
	})
}

func (tl *teller) swapAtCommit(f func()) (previous func()) {
	tl.mu.Lock()
	defer tl.mu.Unlock()
	previous, tl.atCommit = tl.atCommit, f
	return previous
}

func (tl *teller) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := tl.network.DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	return tellerConn{conn, tl}, nil
}

// tellerConn calls atCommit just before a commit is sent.
type tellerConn struct {
	net.Conn
	teller *teller
}

func (c tellerConn) Write(request []byte) (int, error) {
	if bytes.Contains(bytes.ToLower(request), []byte("commit")) {
		if atCommit := c.teller.swapAtCommit(nil); atCommit != nil {
			atCommit()
		}
	}
	return c.Conn.Write(request)
}

func openBank(t *testing.T, driver, source, guardTable string) *sql.DB {
	db, err := sql.Open(driver, source)
	must(t, err)
	t.Cleanup(func() { _ = db.Close() })
	for _, statement := range []string{guardTable, "CREATE TABLE accounts (id varchar(8) PRIMARY KEY, balance int)"} {
		_, err := db.ExecContext(t.Context(), statement)
		must(t, err)
	}
	return db
}

func startBankOnPostgres(t *testing.T) (url string, admin *sql.DB) {
	url = servertest.Postgres(t, servertest.PostgresOptions{Private: true, Args: []string{"-c", "deadlock_timeout=100ms"}}).URL
	return url, openBank(t, "pgx", url, pgbackend.GuardTable)
}

func bankOnPgx(t *testing.T) bank {
	url, admin := startBankOnPostgres(t)
	return bank{admin, func(t *testing.T, dial dialer) guardedLedger {
		config, err := pgxpool.ParseConfig(url)
		must(t, err)
		config.ConnConfig.DialFunc = dial.DialContext
		pool, err := pgxpool.NewWithConfig(t.Context(), config)
		must(t, err)
		t.Cleanup(pool.Close)
		return func(ctx context.Context, locks map[string]*locker.Lock, work func(ledger) error) error {
			return pgbackend.GuardedTxAll(ctx, pool, locks, func(ctx context.Context, tx pgx.Tx) error {
				return work(ledger{
					read:  func(query string) (n int, err error) { err = tx.QueryRow(ctx, query).Scan(&n); return n, err },
					write: func(statement string) error { _, err := tx.Exec(ctx, statement); return err },
				})
			})
		}
	}}
}

func bankOnLibPQ(t *testing.T) bank {
	url, admin := startBankOnPostgres(t)
	return bank{admin, func(t *testing.T, dial dialer) guardedLedger {
		connector, err := pq.NewConnector(url)
		must(t, err)
		connector.Dialer(dial)
		return onDB(t, sql.OpenDB(connector), sqlbackend.Postgres)
	}}
}

func bankOnMariaDB(t *testing.T) bank {
	source := "root@tcp(" + servertest.MariaDB(t, servertest.MariaDBOptions{}).Addr + ")/test"
	return bank{openBank(t, "mysql", source, sqlbackend.MySQLGuardTable), func(t *testing.T, dial dialer) guardedLedger {
		config, err := mysql.ParseDSN(source)
		must(t, err)
		config.DialFunc, config.Logger = dial, &mysql.NopLogger{}
		connector, err := mysql.NewConnector(config)
		must(t, err)
		return onDB(t, sql.OpenDB(connector), sqlbackend.MySQL)
	}}
}

func onDB(t *testing.T, db *sql.DB, dialect sqlbackend.Dialect) guardedLedger {
	t.Cleanup(func() { _ = db.Close() })
	return func(ctx context.Context, locks map[string]*locker.Lock, work func(ledger) error) error {
		return sqlbackend.GuardedTxAll(ctx, db, dialect, locks, func(ctx context.Context, tx *sql.Tx) error {
			return work(ledger{
				read:  func(query string) (n int, err error) { err = tx.QueryRowContext(ctx, query).Scan(&n); return n, err },
				write: func(statement string) error { _, err := tx.ExecContext(ctx, statement); return err },
			})
		})
	}
}

// These methods make a dialer a pq.Dialer. lib/pq calls only DialContext.

func (d dialer) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	return d(ctx, network, addr)
}

func (dialer) Dial(string, string) (net.Conn, error) { return nil, errors.ErrUnsupported }

func (dialer) DialTimeout(string, string, time.Duration) (net.Conn, error) {
	return nil, errors.ErrUnsupported
}
