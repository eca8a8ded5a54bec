package recipes

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/go-co-op/gocron/v2"
	"github.com/robfig/cron/v3"

	"github.com/locker/locker"
	"github.com/locker/locker/job"
)

// Gocron adds j to a gocron scheduler. The scheduler's Shutdown cancels a running job.
//
// Every host may run the same schedule. Set j.Every and j.Location, and schedule more often than that:
// the extra calls are skipped after a success, and retry after a failure.
func Gocron(s gocron.Scheduler, when gocron.JobDefinition, client *locker.Client, j job.Job) error {
	task := gocron.NewTask(func(ctx context.Context) { tick(ctx, client, j) })
	_, err := s.NewJob(when, task, gocron.WithName(j.Key))
	return err
}

// Cron is like [Gocron] for robfig/cron, whose jobs have no context. Canceling ctx stops a running job.
func Cron(ctx context.Context, c *cron.Cron, spec string, client *locker.Client, j job.Job) error {
	_, err := c.AddFunc(spec, func() { tick(ctx, client, j) })
	return err
}

// tick runs j, unless its period is done. It waits for the lock, so that it takes over from a holder
// that fails or has died, and it cancels work that hangs. Its TTL outlasts a pause of the server.
// j.Options can replace all three durations.
func tick(ctx context.Context, client *locker.Client, j job.Job) {
	defaults := []locker.Option{locker.WithWait(time.Hour), locker.WithMaxHold(50 * time.Minute), locker.WithTTL(time.Minute)}
	j.Options = slices.Concat(defaults, j.Options)
	err := j.Do(ctx, client)
	if err != nil && !errors.Is(err, job.ErrSucceeded) {
		slog.ErrorContext(ctx, "job failed", "key", j.Key, "error", err)
	}
}
