package sqlbackend_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/google/uuid"

	"github.com/locker/locker"
	_ "github.com/locker/locker/membackend"
	"github.com/locker/locker/sqlbackend"
)

func ExampleGuardedTx() {
	ctx := context.Background()
	db, err := sql.Open("pgx", databaseURL)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	if _, err := db.ExecContext(ctx, sqlbackend.PostgresGuardTable+"; CREATE TABLE IF NOT EXISTS orders (id int, paid bool)"); err != nil {
		log.Fatal(err)
	}
	client, err := locker.Open(ctx, "mem://orders") // in production, the URL of your lock server
	if err != nil {
		log.Fatal(err)
	}
	defer client.Shutdown(context.Background())

	update := func(ctx context.Context, tx *sql.Tx) error {
		_, err := tx.ExecContext(ctx, "UPDATE orders SET paid = true WHERE id = 42")
		return err
	}
	err = client.Do(ctx, "order/42", func(ctx context.Context, lock *locker.Lock) error {
		return sqlbackend.GuardedTx(ctx, db, sqlbackend.Postgres, lock, update)
	}, locker.WithMaxHold(20*time.Second))
	fmt.Println("error:", err)
	// Output: error: <nil>
}

func ExampleGuardedTxAll() {
	ctx := context.Background()
	db, err := sql.Open("pgx", databaseURL)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	if _, err := db.ExecContext(ctx, sqlbackend.PostgresGuardTable+`;
		CREATE TABLE IF NOT EXISTS wallets (id uuid PRIMARY KEY, balance bigint)`); err != nil {
		log.Fatal(err)
	}
	from, to, amount := uuid.New(), uuid.New(), 10 // from a request, get them with uuid.Parse
	if _, err := db.ExecContext(ctx, "INSERT INTO wallets VALUES ($1, 100), ($2, 0)", from, to); err != nil {
		log.Fatal(err)
	}
	client, err := locker.Open(ctx, "mem://wallets") // in production, the URL of your lock server
	if err != nil {
		log.Fatal(err)
	}
	defer client.Shutdown(context.Background())

	transfer := func(ctx context.Context, tx *sql.Tx) error {
		var balance int
		if err := tx.QueryRowContext(ctx, "SELECT balance FROM wallets WHERE id = $1", from).Scan(&balance); err != nil {
			return err
		}
		if balance < amount {
			return errors.New("insufficient funds")
		}
		if _, err := tx.ExecContext(ctx, "UPDATE wallets SET balance = $2 WHERE id = $1", from, balance-amount); err != nil {
			return err
		}
		const credit = "UPDATE wallets SET balance = balance + $2 WHERE id = $1 RETURNING balance"
		return tx.QueryRowContext(ctx, credit, to, amount).Scan(&balance) // fails if there is no such wallet
	}
	keys := []string{"wallet/" + from.String(), "wallet/" + to.String()} // parsed UUIDs, which have one spelling
	err = client.DoAll(ctx, keys, func(ctx context.Context, locks map[string]*locker.Lock) error {
		return sqlbackend.GuardedTxAll(ctx, db, sqlbackend.Postgres, locks, transfer)
	}, locker.WithMaxHold(20*time.Second))
	fmt.Println("error:", err)
	// Output: error: <nil>
}
