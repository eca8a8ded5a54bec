package recipes_test

import (
	"context"
	"database/sql"
	"errors"
	"net/url"
	"sync"
	"testing"
	"time"

	"github.com/pressly/goose/v3"

	"github.com/locker/locker"
	"github.com/locker/locker/examples/recipes"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/membackend"
	_ "github.com/locker/locker/sqlbackend/postgres"
)

var errHalfway = errors.New("failed halfway")

// newAccount starts a server with one account, whose balance is 0.
func newAccount(t *testing.T) (db *sql.DB, databaseURL string) {
	t.Helper()
	databaseURL = servertest.Postgres(t, servertest.PostgresOptions{Private: true}).URL
	db, err := sql.Open("pgx", databaseURL)
	must(t, err)
	t.Cleanup(func() { db.Close() })
	_, err = db.ExecContext(t.Context(), "CREATE TABLE account AS SELECT 0 AS balance")
	must(t, err)
	return db, databaseURL
}

// deposit adds 1 to the balance. It loses updates unless it runs under a lock.
func deposit(ctx context.Context, tx *sql.Tx) error {
	var balance int
	if err := tx.QueryRowContext(ctx, "SELECT balance FROM account").Scan(&balance); err != nil {
		return err
	}
	_, err := tx.ExecContext(ctx, "UPDATE account SET balance = $1", balance+1)
	return err
}

func wantBalance(t *testing.T, db *sql.DB, want int) {
	t.Helper()
	var balance int
	must(t, db.QueryRowContext(t.Context(), "SELECT balance FROM account").Scan(&balance))
	if balance != want {
		t.Errorf("the balance is %d, want %d", balance, want)
	}
}

func TestTransact(t *testing.T) {
	db, _ := newAccount(t)
	store := membackend.NewStore()
	const hosts, deposits = 4, 25
	var all sync.WaitGroup
	for range hosts {
		client := newClient(t, store)
		all.Go(func() {
			for range deposits {
				if err := recipes.Transact(t.Context(), client, db, "account", deposit); err != nil {
					t.Error(err)
				}
			}
		})
	}
	all.Wait()
	wantBalance(t, db, hosts*deposits)

	for want, interrupt := range map[error]func(context.Context) error{
		errHalfway: func(context.Context) error { return errHalfway },
		locker.ErrLost: func(ctx context.Context) error {
			store.Lose("account", locker.ReasonTaken)
			<-ctx.Done()
			return nil
		},
	} {
		err := recipes.Transact(t.Context(), newClient(t, store), db, "account", func(ctx context.Context, tx *sql.Tx) error {
			must(t, deposit(ctx, tx))
			return interrupt(ctx)
		})
		if !errors.Is(err, want) {
			t.Errorf("Transact returned %v, want %v", err, want)
		}
		wantBalance(t, db, hosts*deposits)
	}
}

// dropUnknownTables does what a declarative schema tool does.
const dropUnknownTables = `DO $$ DECLARE name text; BEGIN
	FOR name IN SELECT tablename FROM pg_tables
		WHERE schemaname = 'public' AND tablename NOT IN ('account', 'goose_db_version')
	LOOP EXECUTE format('DROP TABLE %I', name); END LOOP;
END $$`

// With the locks in a database of their own, a migration cannot drop the lock that it runs under.
func TestMigrationKeepsItsLock(t *testing.T) {
	db, databaseURL := newAccount(t)
	_, err := db.ExecContext(t.Context(), "CREATE DATABASE locks")
	must(t, err)
	lockURL, err := url.Parse(databaseURL)
	must(t, err)
	lockURL.Scheme, lockURL.Path = "postgres+table", "/locks"
	startHost := func() *locker.Client {
		client, err := locker.Open(t.Context(), lockURL.String())
		must(t, err)
		t.Cleanup(func() { client.Close() })
		return client
	}

	// migrate runs two migrations on a new host. The second one makes a deposit, and returns result.
	migrate := func(result error) error {
		dropTables := &goose.GoFunc{RunTx: func(ctx context.Context, tx *sql.Tx) error {
			_, err := tx.ExecContext(ctx, dropUnknownTables)
			return err
		}}
		changeRows := &goose.GoFunc{RunTx: func(ctx context.Context, tx *sql.Tx) error {
			if _, err := startHost().Acquire(t.Context(), "migrations", locker.WithNoWait()); !errors.Is(err, locker.ErrHeld) {
				t.Fatalf("a host that started during the migration got %v, want ErrHeld", err)
			}
			return errors.Join(deposit(ctx, tx), result)
		}}
		provider, err := goose.NewProvider(goose.DialectPostgres, db, nil,
			goose.WithGoMigrations(goose.NewGoMigration(1, dropTables, nil), goose.NewGoMigration(2, changeRows, nil)))
		must(t, err)
		return recipes.Migrate(t.Context(), startHost(), provider)
	}

	if err := migrate(errHalfway); !errors.Is(err, errHalfway) {
		t.Fatalf("Migrate returned %v, want %v", err, errHalfway)
	}
	wantBalance(t, db, 0)
	must(t, migrate(nil))
	must(t, migrate(nil)) // finds nothing to do
	wantBalance(t, db, 1)
}

// The caller hangs up, and the commit arrives a second later. The next host must not repeat the migration.
func TestMigrationOutlastsCanceledCommit(t *testing.T) {
	servers := startServers(t)
	s := newScene(t, servers, committing, callerHangsUp)
	provider := func(h *host) *goose.Provider {
		pay := &goose.GoFunc{RunTx: func(ctx context.Context, tx *sql.Tx) error {
			_, err := tx.ExecContext(ctx, insertPayment, h.key, h.name)
			return err
		}}
		p, err := goose.NewProvider(goose.DialectPostgres, h.db, nil, goose.WithGoMigrations(goose.NewGoMigration(1, pay, nil)))
		must(t, err)
		return p
	}
	first, second := provider(&s.host), provider(&s.second)
	_, err := second.GetDBVersion(t.Context()) // creates goose's table, with a commit of its own
	must(t, err)

	ctx, hangUp := context.WithCancel(t.Context())
	defer hangUp()
	go s.run(ctx, func(ctx context.Context, h *host) error { return recipes.Migrate(ctx, h.client, first) })
	s.awaitStep()
	hangUp()
	time.AfterFunc(time.Second, s.network.Heal)
	must(t, recipes.Migrate(t.Context(), s.second.client, second))
	s.awaitTransactions()
	if payers := s.payers(); len(payers) != 1 {
		t.Errorf("the migration was run by %v, want one host", payers)
	}
}
