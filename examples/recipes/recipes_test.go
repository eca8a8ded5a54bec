package recipes_test

import (
	"context"
	"database/sql"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/fstest"
	"time"

	"github.com/go-co-op/gocron/v2"
	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/pressly/goose/v3"
	"github.com/robfig/cron/v3"

	"github.com/locker/locker"
	"github.com/locker/locker/examples/recipes"
	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/job"
	"github.com/locker/locker/membackend"
)

var must = servertest.Must

func newClient(t *testing.T, store *membackend.Store) *locker.Client {
	t.Helper()
	client, err := locker.New(store.Locker())
	must(t, err)
	t.Cleanup(func() { client.Close() })
	return client
}

// Three hosts try an hourly job every ten minutes. Its first run fails, and a waiting host takes over.
func TestSchedulers(t *testing.T) {
	for name, schedule := range map[string]func(*testing.T, *locker.Client, job.Job){
		"gocron": func(t *testing.T, client *locker.Client, j job.Job) {
			s, err := gocron.NewScheduler()
			must(t, err)
			must(t, recipes.Gocron(s, gocron.DurationJob(10*time.Minute), client, j))
			s.Start()
			t.Cleanup(func() { must(t, s.Shutdown()) })
		},
		"cron": func(t *testing.T, client *locker.Client, j job.Job) {
			c := cron.New()
			must(t, recipes.Cron(t.Context(), c, "@every 10m", client, j))
			c.Start()
			t.Cleanup(func() { <-c.Stop().Done() })
		},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				var mu sync.Mutex
				var runs []string
				j := job.Job{Key: "report", Every: time.Hour, Work: func(_ context.Context, run *job.Run) error {
					mu.Lock()
					runs = append(runs, time.Now().UTC().Format("15:04"))
					mu.Unlock()
					time.Sleep(time.Minute)
					if run.Previous.Outcome == "" {
						return errors.New("the first run fails")
					}
					return nil
				}}
				store := membackend.NewStore()
				for range 3 {
					schedule(t, newClient(t, store), j)
				}
				time.Sleep(145 * time.Minute)
				mu.Lock()
				defer mu.Unlock()
				if want := []string{"00:10", "00:11", "01:00", "02:00"}; !slices.Equal(runs, want) {
					t.Errorf("ran at %v, want %v", runs, want)
				}
			})
		})
	}
}

func TestConcurrentMigrations(t *testing.T) {
	db, err := sql.Open("pgx", servertest.Postgres(t, servertest.PostgresOptions{Private: true}).URL)
	must(t, err)
	defer db.Close()
	migrations := fstest.MapFS{
		"1_users.sql": {Data: []byte("-- +goose Up\nCREATE TABLE users (id int);\nSELECT pg_sleep(0.1);\nINSERT INTO users VALUES (1);\n")},
	}
	store := membackend.NewStore()
	var hosts sync.WaitGroup
	for range 3 {
		provider, err := goose.NewProvider(goose.DialectPostgres, db, migrations)
		must(t, err)
		client := newClient(t, store)
		hosts.Go(func() {
			if err := recipes.Migrate(t.Context(), client, provider); err != nil {
				t.Error(err)
			}
		})
	}
	hosts.Wait()
	var rows int
	must(t, db.QueryRowContext(t.Context(), "SELECT count(*) FROM users").Scan(&rows))
	if rows != 1 {
		t.Errorf("the migration ran %d times", rows)
	}
}
