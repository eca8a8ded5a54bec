package job_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"strconv"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/job"
	"github.com/locker/locker/membackend"
	"github.com/locker/locker/sqlbackend"
	_ "github.com/locker/locker/sqlbackend/postgres"
)

func newClient() *locker.Client {
	client, err := locker.New(membackend.New())
	if err != nil {
		log.Fatal(err)
	}
	return client
}

// The first run fails after two pages. The second recovers it and resumes.
func ExampleJob_Do() {
	ctx, client := context.Background(), newClient()
	defer client.Shutdown(context.Background())
	const pages = 3
	sourceDown := true
	importPage := func(_ context.Context, _ string, page int) error {
		if page == pages && sourceDown {
			return errors.New("the source is down")
		}
		fmt.Println("imported page", page)
		return nil
	}
	deleteTemporaryFiles := func(_ context.Context, run string) error {
		fmt.Println("cleaned up after run", run)
		return nil
	}

	j := job.Job{
		Key:      "import",
		Every:    24 * time.Hour,
		Location: time.UTC,
		Recover: func(ctx context.Context, run *job.Run) error {
			return deleteTemporaryFiles(ctx, run.Previous.ID)
		},
		Work: func(ctx context.Context, run *job.Run) error {
			done, _ := strconv.Atoi(string(run.Resume)) // 0 at the start
			for page := done + 1; page <= pages; page++ {
				if err := importPage(ctx, run.ID, page); err != nil {
					return err
				}
				if err := run.Save(ctx, []byte(strconv.Itoa(page))); err != nil {
					return err
				}
			}
			return nil
		},
	}
	j.At = time.Now() // both calls are for one day, even at midnight
	err := j.Do(ctx, client)
	fmt.Println(err)

	sourceDown = false
	fmt.Println(j.Do(ctx, client))
	// Output:
	// imported page 1
	// imported page 2
	// the source is down
	// cleaned up after run 1
	// imported page 3
	// <nil>
}

// Each page and its checkpoint commit together, so no page is imported twice.
func ExampleRun_SaveTx() {
	ctx := context.Background()
	db, err := sql.Open("pgx", "postgres://localhost/app")
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	client, err := locker.Open(ctx, "postgres+table://localhost/app")
	if err != nil {
		log.Fatal(err)
	}
	defer client.Shutdown(context.Background())

	importPage := func(ctx context.Context, run *job.Run, page int) error {
		tx, err := db.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		defer func() { _ = tx.Rollback() }()
		if _, err := tx.ExecContext(ctx, `INSERT INTO pages (page) VALUES ($1)`, page); err != nil {
			return err
		}
		if err := run.SaveTx(ctx, sqlbackend.InTx(tx), []byte(strconv.Itoa(page))); err != nil {
			return err
		}
		return tx.Commit()
	}
	j := job.Job{Key: "import", Work: func(ctx context.Context, run *job.Run) error {
		done, _ := strconv.Atoi(string(run.Resume))
		for page := done + 1; page <= 100; page++ {
			if err := importPage(ctx, run, page); err != nil {
				return err
			}
		}
		return nil
	}}
	if err := j.Do(ctx, client); err != nil {
		log.Print(err)
	}
}

func ExampleJob_Do_daily() {
	ctx, client := context.Background(), newClient()
	defer client.Shutdown(context.Background())
	berlin, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		log.Fatal(err)
	}
	buildReport := func(context.Context, *job.Run) error {
		fmt.Println("building the report")
		return nil
	}

	report := job.Job{
		Key:      "report",
		Every:    24 * time.Hour,
		Location: berlin,
		Work:     buildReport,
		Options: []locker.Option{
			locker.WithWait(time.Hour), locker.WithMaxHold(50 * time.Minute),
			locker.WithTTL(time.Minute), locker.WithLogger(slog.Default()),
		},
	}
	// Call this at midnight, and again at 04:00 and 08:00 to retry a failure.
	tick := func() {
		if err := report.Do(ctx, client); err != nil && !errors.Is(err, job.ErrSucceeded) {
			slog.Error("no report", "error", err)
		}
	}
	tick()
	// Output: building the report
}

func ExampleJob_Do_oncePerPeriod() {
	ctx, client := context.Background(), newClient()
	defer client.Shutdown(context.Background())

	j := job.Job{Key: "invoices", Period: "2026-12", Work: func(_ context.Context, run *job.Run) error {
		fmt.Println("sending the invoices for", run.Period)
		return nil
	}}
	for range 2 {
		if err := j.Do(ctx, client); errors.Is(err, job.ErrSucceeded) {
			fmt.Println("already sent")
		}
	}
	// Output:
	// sending the invoices for 2026-12
	// already sent
}

// A backfill runs an older period, and leaves the newer ones as they are.
func ExampleJob_Do_backfill() {
	ctx, client := context.Background(), newClient()
	defer client.Shutdown(context.Background())

	j := job.Job{Key: "invoices", Months: 1, Location: time.UTC, Work: func(_ context.Context, run *job.Run) error {
		fmt.Println("sending the invoices for", run.Period)
		return nil
	}}
	j.At = time.Date(2020, time.March, 1, 0, 0, 0, 0, time.UTC)
	fmt.Println(j.Do(ctx, client))

	j.At = j.At.AddDate(0, -1, 0)
	fmt.Println(errors.Is(j.Do(ctx, client), job.ErrSuperseded))
	j.Force = true
	fmt.Println(j.Do(ctx, client))
	// Output:
	// sending the invoices for 2020-03-01T00:00:00Z
	// <nil>
	// true
	// sending the invoices for 2020-02-01T00:00:00Z
	// <nil>
}

// Each run continues where the last one ended.
func ExampleJob_Do_incremental() {
	ctx, client := context.Background(), newClient()
	defer client.Shutdown(context.Background())

	j := job.Job{Key: "sync", KeepCheckpoint: true, Work: func(ctx context.Context, run *job.Run) error {
		cursor, _ := strconv.Atoi(string(run.Resume))
		fmt.Println("copying the rows after", cursor)
		return run.Save(ctx, []byte(strconv.Itoa(cursor+100)))
	}}
	for range 2 {
		if err := j.Do(ctx, client); err != nil {
			log.Print(err)
		}
	}
	// Output:
	// copying the rows after 0
	// copying the rows after 100
}

// A new leader finishes what the last one left undone.
func ExampleJob_DoLocked() {
	client := newClient()
	defer client.Shutdown(context.Background())

	j := job.Job{Key: "compaction", Every: 24 * time.Hour, Location: time.UTC, Work: func(context.Context, *job.Run) error {
		fmt.Println("compacting")
		return nil
	}}
	err := client.Lead(context.Background(), j.Key, func(ctx context.Context, lock *locker.Lock) error {
		return j.DoLocked(ctx, client, lock)
	})
	fmt.Println(err)
	// Output:
	// compacting
	// <nil>
}

func ExampleJob_Status() {
	ctx, client := context.Background(), newClient()
	defer client.Shutdown(context.Background())

	j := job.Job{Key: "backup", Work: func(context.Context, *job.Run) error { return errors.New("disk full") }}
	_ = j.Do(ctx, client)
	status, err := j.Status(ctx, client)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(status.Running, status.Failures, status.LastFailure.Error)
	// Output: false 1 disk full
}

func ExampleJob_Delete() {
	ctx, client := context.Background(), newClient()
	defer client.Shutdown(context.Background())

	j := job.Job{Key: "backup", Period: "2026-12-25", Work: func(context.Context, *job.Run) error { return nil }}
	fmt.Println(j.Do(ctx, client))
	fmt.Println(j.Delete(ctx, client))
	fmt.Println(j.Do(ctx, client)) // the period runs again
	// Output:
	// <nil>
	// <nil>
	// <nil>
}

func ExampleJob_PeriodAt() {
	j := job.Job{Every: 6 * time.Hour, Location: time.UTC}
	fmt.Println(j.PeriodAt(time.Date(2026, 12, 25, 14, 30, 0, 0, time.UTC)))
	// Output: 2026-12-25T12:00:00Z <nil>
}
