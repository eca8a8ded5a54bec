package recipes

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/locker/locker"
)

// Campaign keeps this process a candidate until ctx is done or the Client shuts down. Lead alone
// returns when lead does, so one restart of lead's database could end every process's candidacy.
func Campaign(ctx context.Context, client *locker.Client, key string, lead func(context.Context, *locker.Lock) error) error {
	retry := time.Tick(time.Second)
	for {
		err := client.Lead(ctx, key, lead) // lead must return when its context is canceled
		if ctx.Err() != nil || errors.Is(err, locker.ErrClosed) {
			return err
		}
		slog.Error("no longer leading", "error", err)
		<-retry
	}
}
