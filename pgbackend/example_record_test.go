package pgbackend_test

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/locker/locker"
	"github.com/locker/locker/pgbackend"
)

// A record commits together with the caller's data. Package job does this in Run.SaveTx.
func ExampleInTx() {
	ctx := context.Background()
	conn, err := pgx.Connect(ctx, exampleURL)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer conn.Close(ctx)
	backend, err := pgbackend.New(ctx, conn.Config(), pgbackend.Options{})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer backend.Close()

	const token = 1000 // pass lock.Token()
	claimed, err := backend.ClaimRecord(ctx, "import", token)
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Println(pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		// Insert rows 1 to 500 in tx here.
		progress := locker.Record{Key: "import", Token: token, Seq: claimed.Seq + 1, Value: []byte("row 500")}
		return backend.WriteRecordTx(ctx, pgbackend.InTx(tx), progress)
	}))
	saved, err := backend.ReadRecord(ctx, "import")
	fmt.Println(string(saved.Value), err)
	// Output:
	// <nil>
	// row 500 <nil>
}
