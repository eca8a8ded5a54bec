package locker

import (
	"context"
	"errors"
	"time"

	"github.com/locker/locker/internal/hint"
)

// A withdrawal undoes a request whose outcome is unknown. It is a release that nobody waits for, and has
// the same attempts.
//
// It makes them in two queues. The first is for the release timeout. If the server is silent for longer,
// the withdrawal goes on in the second, where it delays no new one, and where Close does not wait for it.
type withdrawal struct {
	client   *Client
	settings *settings
	lease    Lease
	shard    string
	tries    attempts
	failure  error // of the attempts in the first queue
}

// withdraw starts a withdrawal in the background.
func (c *Client) withdraw(ctx context.Context, lease Lease, s *settings) {
	w := &withdrawal{client: c, settings: s, lease: lease, shard: c.renewer.shard(lease)}
	w.tries = s.newAttempts(0, NoLimit) // the request may be granted at any time, so its TTL is no limit
	c.cleanups.add(ctx, cleanupClass{shard: w.shard}, s.releaseTimeout, w.begin)
}

// begin makes the attempts that fit into the release timeout, at which ctx ends.
func (w *withdrawal) begin(ctx context.Context) {
	err := w.client.repeatRelease(ctx, w.lease, &w.tries, w.settings)
	timeout, _ := ctx.Deadline()
	interrupted := !isFinalResult(err) && !time.Now().Before(timeout)
	if left := time.Until(w.tries.deadline); interrupted && left > 0 {
		w.failure = err
		w.client.cleanups.add(ctx, cleanupClass{shard: w.shard, overdue: true}, left, w.resume)
		return
	}
	w.report(ctx, err)
}

// resume makes the remaining attempts, until the Client closes.
func (w *withdrawal) resume(ctx context.Context) {
	open := within(hint.MarkOverdue(ctx), w.client.ctx, 0)
	defer open.end()
	err := w.client.repeatRelease(open, w.lease, &w.tries, w.settings)
	if errors.Is(err, context.Canceled) { // which says nothing about the server
		err = w.failure
	}
	w.report(ctx, err)
}

func (w *withdrawal) report(ctx context.Context, err error) {
	if err != nil && !errors.Is(err, ErrLost) {
		w.settings.logger.WarnContext(ctx, "could not withdraw a failed acquire; any lock it was granted will expire",
			"key", w.lease.Key, "error", err)
	}
}
