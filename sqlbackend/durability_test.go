package sqlbackend_test

import (
	"context"
	"log/slog"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

// warnings is a slog.Handler that counts the warnings that name a commit level.
type warnings struct {
	slog.Handler
	count atomic.Int32
}

func (w *warnings) Enabled(context.Context, slog.Level) bool { return true }

func (w *warnings) Handle(_ context.Context, r slog.Record) error {
	for attr := range r.Attrs {
		if r.Level == slog.LevelWarn && attr.Value.String() == "local" {
			w.count.Add(1)
		}
	}
	return nil
}

// The standby dies, statements fill the pool while they wait for it, and the operator lowers the setting.
func TestFollowsLoweredSynchronousCommit(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	for name, pooled := range map[string]bool{"Direct": false, "Pooler": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d, log := startPostgres(t), &warnings{Handler: slog.DiscardHandler}
			if pooled {
				d.url = tableURL(servertest.PgBouncer(t, d.server, "transaction"))
			}
			b := open(t, d.url+"&max_conns=3", locker.Config{Logger: slog.New(log)})
			lease := acquire(t, b, "leader")
			d.exec(t, "ALTER SYSTEM SET synchronous_standby_names = 'gone'")
			d.exec(t, "SELECT pg_reload_conf()")

			results, sent := make(chan error, 1000), 0
			servertest.Eventually(t, "both slots wait for the standby", func() bool {
				if waiting := d.count(t, "pg_stat_activity WHERE wait_event = 'SyncRep'"); waiting == 2 {
					return true
				}
				sent++
				go func(key string) {
					_, err := b.Acquire(t.Context(), request(key))
					results <- err
				}(strconv.Itoa(sent))
				return false
			})
			if log.count.Load() > 0 {
				t.Error("a warning came before the change")
			}
			d.exec(t, "ALTER SYSTEM SET synchronous_commit = local")
			d.exec(t, "SELECT pg_reload_conf()")
			for range sent {
				check(t, servertest.Receive(t, results))
			}
			for range 2 {
				_, err := b.Extend(t.Context(), lease)
				check(t, err)
			}
			if n := log.count.Load(); n != 1 {
				t.Errorf("%d warnings about the lower level, want 1", n)
			}
		})
	}
}

// Without a standby, a lower level takes nothing from a write.
func TestLoweredSynchronousCommitIsNoDropWithoutAStandby(t *testing.T) {
	t.Parallel()
	d := startPostgres(t)
	var log strings.Builder
	b := open(t, d.url, locker.Config{Logger: slog.New(slog.NewTextHandler(&log, nil))})
	d.exec(t, "ALTER SYSTEM SET synchronous_commit = off")
	d.exec(t, "SELECT pg_reload_conf()")
	servertest.Eventually(t, "the setting applies", func() bool {
		return d.count(t, "pg_settings WHERE name = 'synchronous_commit' AND setting = 'off'") == 1
	})
	acquire(t, b, "k")
	if check(t, b.Close()); log.Len() > 0 {
		t.Errorf("the log is %q", &log)
	}
}
