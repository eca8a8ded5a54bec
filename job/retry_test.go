package job_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/job"
)

var errUnknown = errors.New("the proxy has a problem")

// failWrites makes the host's writes fail with err for a while.
func (h *host) failWrites(err error, d time.Duration) {
	end := time.Now().Add(d)
	h.intercept = func(write func() error) error {
		if time.Now().Before(end) {
			return err
		}
		return write()
	}
}

func TestSuccessIsRecordedAfterUnknownErrors(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		s.do(job.Job{Period: "1", Work: func(context.Context, *job.Run) error {
			s.host.failWrites(errUnknown, 40*time.Second)
			return nil
		}}, nil)
		s.do(job.Job{Period: "1", Work: fail}, job.ErrSucceeded)
		equal(t, "outcome", s.status().Last.Outcome, job.Succeeded)
	})
}

func TestRetriesOfASuccessEnd(t *testing.T) {
	for name, c := range map[string]struct {
		err      error
		loseLock bool
		within   time.Duration
	}{
		"unknown error":    {err: errUnknown, within: time.Minute},
		"lost lock":        {err: errUnknown, loseLock: true, within: 15 * time.Second},
		"stale token":      {err: locker.ErrStaleToken},
		"closed":           {err: locker.ErrClosed},
		"unsupported":      {err: errors.ErrUnsupported},
		"file permission":  {err: fs.ErrPermission},
		"missing grant":    {err: backend.Setup(errUnknown)},
		"denied by an ACL": {err: backend.Permanent(errUnknown)},
	} {
		t.Run(name, func(t *testing.T) {
			onSite(t, func(t *testing.T, s *site) {
				began := time.Now()
				s.do(job.Job{Work: func(context.Context, *job.Run) error {
					s.host.failWrites(c.err, time.Hour)
					if c.loseLock {
						time.AfterFunc(time.Second, func() { s.store.Expire(key) })
					}
					return nil
				}}, c.err)
				if took := time.Since(began); took > c.within {
					t.Errorf("Do took %v, want at most %v", took, c.within)
				}
			})
		})
	}
}

func TestUnknownErrorIsPromptUntilTheWorkSucceeds(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		began := time.Now()
		h := newHost(t, s.store, "misconfigured")
		h.failWrites(errUnknown, time.Hour)
		equal(t, "Do", job.Job{Key: key, Work: fail}.Do(t.Context(), h.client) != nil, true)
		s.do(job.Job{Work: func(ctx context.Context, run *job.Run) error {
			s.host.failWrites(errUnknown, time.Hour)
			return run.Save(ctx, []byte("a"))
		}}, errUnknown)
		equal(t, "time taken", time.Since(began), 0)
	})
}

func TestSuccessIsRecordedAfterALongOutage(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		s.do(job.Job{Period: "1", Work: func(context.Context, *job.Run) error {
			s.host.failWrites(locker.ErrUnavailable, 10*time.Minute)
			return nil
		}}, nil)
		s.do(job.Job{Period: "1", Work: fail}, job.ErrSucceeded)
	})
}

func TestLongOutageEndsWithTheContextOrTheLock(t *testing.T) {
	for name, c := range map[string]struct {
		cancelAfter, maxHold, want time.Duration
	}{
		"canceled early": {cancelAfter: time.Second, maxHold: time.Hour, want: time.Minute},
		"canceled late":  {cancelAfter: 5 * time.Minute, maxHold: time.Hour, want: 5 * time.Minute},
		"the lock ends":  {cancelAfter: time.Hour, maxHold: 5 * time.Minute, want: 5 * time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			onSite(t, func(t *testing.T, s *site) {
				began := time.Now()
				h := newHost(t, s.store, "host")
				ctx, cancel := context.WithTimeout(t.Context(), c.cancelAfter)
				defer cancel()
				j := job.Job{Key: key, Options: []locker.Option{locker.WithMaxHold(c.maxHold)}}
				j.Work = func(context.Context, *job.Run) error {
					h.failWrites(locker.ErrUnavailable, 24*time.Hour)
					return nil
				}
				equal(t, "ErrUnavailable", errors.Is(j.Do(ctx, h.client), locker.ErrUnavailable), true)
				equal(t, "time taken", time.Since(began), c.want)
			})
		})
	}
}

func TestUnrecordedSuccessWarnsOnce(t *testing.T) {
	full := fmt.Errorf("%w: out of memory", locker.ErrUnavailable)
	for name, c := range map[string]struct {
		err        error
		ttl, lasts time.Duration
		warnings   int
	}{
		"full":                     {full, 15 * time.Second, 10 * time.Minute, 1},
		"full, with a long TTL":    {full, time.Hour, 20 * time.Second, 1},
		"unknown error":            {errUnknown, 15 * time.Second, 40 * time.Second, 1},
		"no reply beyond the TTL":  {context.DeadlineExceeded, time.Minute, 70 * time.Second, 1},
		"election":                 {full, 15 * time.Second, 10 * time.Second, 0},
		"election and a short TTL": {full, time.Second, 10 * time.Second, 0},
		"pause within the TTL":     {context.DeadlineExceeded, time.Minute, 50 * time.Second, 0},
	} {
		t.Run(name, func(t *testing.T) {
			onSite(t, func(t *testing.T, s *site) {
				var log strings.Builder
				s.do(job.Job{
					Options: []locker.Option{locker.WithTTL(c.ttl), locker.WithLogger(slog.New(slog.NewTextHandler(&log, nil)))},
					Work: func(context.Context, *job.Run) error {
						s.host.failWrites(c.err, c.lasts)
						return nil
					},
				}, nil)
				equal(t, "warnings", strings.Count(log.String(), "\n"), c.warnings)
				equal(t, "warnings with the cause", strings.Count(log.String(), c.err.Error()), c.warnings)
			})
		})
	}
}
