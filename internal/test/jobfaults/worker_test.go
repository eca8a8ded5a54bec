//go:build unix

package jobfaults

import (
	"bufio"
	"bytes"
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
	_ "github.com/locker/locker/etcdbackend"
	_ "github.com/locker/locker/filebackend"
	"github.com/locker/locker/job"
	_ "github.com/locker/locker/pgbackend"
	_ "github.com/locker/locker/redisbackend"
	"github.com/locker/locker/sqlbackend"
	_ "github.com/locker/locker/sqlbackend/mysql"
	_ "github.com/locker/locker/sqlbackend/postgres"
)

const (
	workerVariable = "LOCKER_TEST_JOB_WORKER"
	rowsPerPeriod  = 12
)

// bug is a planted defect that one invariant must catch.
type bug string

const (
	savesAfterCommit bug = "saves-after-commit"
	forgetsStart     bug = "forgets-start"
	forgetsSuccess   bug = "forgets-success"
)

// setup tells a worker what to do.
type setup struct {
	URL      string
	Database string // PostgreSQL, for the rows; "" to import nothing
	TTL      time.Duration
	Period   int // the first to try
	Bug      bug
}

func TestMain(m *testing.M) {
	text, isWorker := os.LookupEnv(workerVariable)
	if !isWorker {
		os.Exit(m.Run())
	}
	var s setup
	err := json.Unmarshal([]byte(text), &s)
	if err == nil {
		err = work(context.Background(), s)
	}
	fmt.Fprintln(os.Stderr, "worker:", err)
	os.Exit(1)
}

// work runs one period after another until standard input ends. Each line on it starts a partition.
func work(ctx context.Context, s setup) error {
	network := conformance.NewNetwork()
	backend, err := locker.OpenLocker(ctx, s.URL, locker.Config{Dial: network.DialContext})
	if err != nil {
		return err
	}
	client, err := locker.New(backend, locker.WithTTL(s.TTL), locker.WithNoWait())
	if err != nil {
		return err
	}
	im := &importer{setup: s}
	if s.Database != "" {
		config, err := pgx.ParseConfig(s.Database)
		if err != nil {
			return err
		}
		config.DialFunc = network.DialContext
		config.RuntimeParams["idle_in_transaction_session_timeout"] = fmt.Sprint(s.TTL.Milliseconds())
		im.db = stdlib.OpenDB(*config)
	}
	go func() {
		for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
			d, _ := time.ParseDuration(lines.Text())
			network.Cut()
			time.Sleep(d)
			network.Heal()
		}
		os.Exit(0)
	}()

	j := job.Job{Key: "import", Recover: im.recover, Work: im.work}
	if store, ok := locker.As[locker.RecordStore](backend); ok && (s.Bug == forgetsStart || s.Bug == forgetsSuccess) {
		j.Records = forgetful{store, s.Bug}
	}
	for period := s.Period; ; time.Sleep(10 * time.Millisecond) {
		j.Period = strconv.Itoa(period)
		switch err := j.Do(ctx, client); {
		case err == nil:
			report(event{Kind: succeeded, Token: im.token, Period: period})
			period++
		case errors.Is(err, job.ErrSucceeded), errors.Is(err, job.ErrSuperseded):
			period++
		case errors.Is(err, errors.ErrUnsupported):
			return err
		}
	}
}

func report(e event) { _ = json.NewEncoder(os.Stdout).Encode(e) }

type importer struct {
	setup
	db    *sql.DB
	token uint64 // of the latest work
}

func (im *importer) recover(_ context.Context, run *job.Run) error {
	time.Sleep(5 * time.Millisecond)
	report(event{Kind: recovered, Token: run.Lock.Token(), Previous: run.Previous.Token})
	return nil
}

// work does not check its context between rows, so that only the record's fence stops a stale run.
func (im *importer) work(ctx context.Context, run *job.Run) error {
	ctx = context.WithoutCancel(ctx)
	period, _ := strconv.Atoi(run.Period)
	done, _ := strconv.Atoi(string(run.Resume))
	im.token = run.Lock.Token()
	report(event{Kind: began, Token: im.token, Period: period})
	for row := done + 1; row <= rowsPerPeriod; row++ {
		if err := im.importRow(ctx, run, period, row); err != nil {
			return err
		}
	}
	report(event{Kind: finished, Token: im.token})
	return nil
}

func (im *importer) importRow(ctx context.Context, run *job.Run, period, row int) error {
	checkpoint := []byte(strconv.Itoa(row))
	if im.db == nil {
		time.Sleep(4 * time.Millisecond)
		return run.Save(ctx, checkpoint)
	}
	tx, err := im.db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback() }()
	if _, err := tx.ExecContext(ctx, `INSERT INTO imported VALUES ($1, $2)`, period, row); err != nil {
		return err
	}
	if im.Bug == savesAfterCommit {
		if err := tx.Commit(); err != nil {
			return err
		}
		time.Sleep(4 * time.Millisecond)
		return run.Save(ctx, checkpoint)
	}
	time.Sleep(time.Millisecond)
	if err := run.SaveTx(ctx, sqlbackend.InTx(tx), checkpoint); err != nil {
		return err
	}
	time.Sleep(time.Millisecond)
	return tx.Commit()
}

// forgetful acknowledges some writes without making them.
type forgetful struct {
	locker.RecordStore
	bug bug
}

func (f forgetful) WriteRecord(ctx context.Context, rec locker.Record) error {
	running := bytes.Contains(rec.Value, []byte(job.Running))
	if f.bug == forgetsStart && running || f.bug == forgetsSuccess && !running {
		return nil
	}
	return f.RecordStore.WriteRecord(ctx, rec)
}
