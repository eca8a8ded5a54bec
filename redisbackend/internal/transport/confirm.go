package transport

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker/redisbackend/internal/script"
)

// ReplicaTimeout is the longest that the server waits for its replicas to confirm.
const ReplicaTimeout = time.Second

var errNotAsked = errors.New("no replica has confirmed the write")

// waits are the WAIT commands that follow a batch. They must be on the same connection, because they
// cover only that connection's writes.
type waits struct {
	required wait // for Config.Replicas
	wanted   wait // for Call.Confirmation
}

type wait struct {
	script.Confirmation
	cmd *redis.Cmd // nil if it is not sent
}

// queueWaits adds the commands that the batch needs to pipe.
func queueWaits(ctx context.Context, pipe redis.Pipeliner, batch []*Request, required int) (w waits) {
	for _, r := range batch {
		if r.call.NeedsReplicas {
			w.required.Confirmation = script.Confirmation{Replicas: required, Within: ReplicaTimeout}
			w.wanted.Replicas = max(w.wanted.Replicas, r.call.Confirmation.Replicas)
			w.wanted.Within = max(w.wanted.Within, r.call.Confirmation.Within)
		}
	}
	w.required.queue(ctx, pipe)
	if w.wanted.Replicas > required {
		w.wanted.queue(ctx, pipe)
	} else if w.wanted.Replicas > 0 {
		w.wanted = w.required
	}
	return w
}

func (w *wait) queue(ctx context.Context, pipe redis.Pipeliner) {
	if w.Replicas > 0 {
		w.cmd = pipe.Do(ctx, "wait", w.Replicas, w.Within.Milliseconds())
	}
}

// failure returns the error for the batch's writes, if too few of the required replicas have confirmed them.
func (w waits) failure() error {
	if w.required.cmd == nil {
		return nil
	}
	if confirmed, err := w.required.cmd.Int(); confirmed < w.required.Replicas {
		return cmp.Or(err, ErrReplicas)
	}
	return nil
}

// doubt returns [Result.Unconfirmed] for the batch's writes.
func (w waits) doubt() error {
	if w.wanted.cmd == nil {
		return errNotAsked
	}
	switch confirmed, err := w.wanted.cmd.Int(); {
	case IsRefusal(err):
		return errors.New("the server refuses WAIT (add +wait to the user's ACL)")
	case err != nil:
		return fmt.Errorf("WAIT failed (%w)", err)
	case confirmed < w.wanted.Replicas:
		return fmt.Errorf("%d of %d replicas confirmed the write", confirmed, w.wanted.Replicas)
	}
	return nil
}
