package pgbackend_test

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/locker/locker"
	"github.com/locker/locker/pgbackend"
)

func ExampleGuardedTx() {
	ctx := context.Background()
	pool, err := pgxpool.New(ctx, exampleURL)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer pool.Close()
	if _, err := pool.Exec(ctx, pgbackend.GuardTable+"; CREATE TABLE IF NOT EXISTS orders (id int, paid bool)"); err != nil {
		fmt.Println(err)
		return
	}
	client, err := locker.Open(ctx, exampleURL)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer client.Shutdown(context.Background())

	update := func(ctx context.Context, tx pgx.Tx) error {
		_, err := tx.Exec(ctx, "UPDATE orders SET paid = true WHERE id = 42")
		return err
	}
	err = client.Do(ctx, "order/42", func(ctx context.Context, lock *locker.Lock) error {
		return pgbackend.GuardedTx(ctx, pool, lock, update)
	}, locker.WithMaxHold(20*time.Second))
	fmt.Println("error:", err)
	// Output: error: <nil>
}

func ExampleGuardedTxAll() {
	ctx := context.Background()
	pool, err := pgxpool.New(ctx, exampleURL)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer pool.Close()
	if _, err := pool.Exec(ctx, pgbackend.GuardTable+"; CREATE TABLE IF NOT EXISTS seats (id text, guest text)"); err != nil {
		fmt.Println(err)
		return
	}
	client, err := locker.Open(ctx, exampleURL)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer client.Shutdown(context.Background())

	seats := []string{"seat/4a", "seat/4b"}
	book := func(ctx context.Context, tx pgx.Tx) error {
		_, err := tx.Exec(ctx, "UPDATE seats SET guest = 'booking/42' WHERE id = ANY($1)", seats)
		return err
	}
	err = client.DoAll(ctx, seats, func(ctx context.Context, locks map[string]*locker.Lock) error {
		return pgbackend.GuardedTxAll(ctx, pool, locks, book)
	}, locker.WithMaxHold(20*time.Second))
	fmt.Println("error:", err)
	// Output: error: <nil>
}
