package job_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/job"
)

// The sender saves and ends while the receiver works, under the same token.
func TestSenderCannotWriteTheReceiversRecord(t *testing.T) {
	for saves := range 4 {
		onSite(t, func(t *testing.T, s *site) {
			client, err := locker.New(s.store.Locker(), locker.WithHolder("sender"))
			servertest.Must(t, err)
			defer client.Close()
			tickets, begun, ended := make(chan locker.Ticket), make(chan struct{}), make(chan error)
			sender := job.Job{Key: key, Period: "1", Work: saving("sent", func(ctx context.Context, run *job.Run) error {
				ticket, err := run.Lock.Detach(ctx, time.Hour)
				tickets <- ticket
				<-begun
				for range saves {
					equal(t, "a late Save is stale", errors.Is(run.Save(ctx, []byte("late")), locker.ErrStaleToken), true)
				}
				return err
			})}
			go func() { ended <- sender.Do(t.Context(), client) }()

			receiver := job.Job{Key: key, Period: "1", Work: resumes(t, "sent", func(context.Context, *job.Run) error {
				close(begun)
				equal(t, "the sender's lock was released", errors.Is(<-ended, locker.ErrReleased), true)
				equal(t, "the run on record", s.status().Last.Holder, "receiver")
				return nil
			})}
			equal(t, "the receiver's result", client.DoAttached(t.Context(), <-tickets, func(ctx context.Context, lock *locker.Lock) error {
				return receiver.DoLocked(ctx, client, lock)
			}, locker.WithHolder("receiver")), nil)
			s.do(receiver, job.ErrSucceeded)
		})
	}
}
