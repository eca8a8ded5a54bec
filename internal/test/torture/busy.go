//go:build unix

package main

import (
	"context"
	"crypto/rand"
	"errors"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/internal/test/servertest"
)

// startBusyTable starts a target on which grants and releases share statements, because each worker
// has only one connection for them, and keeps it busy.
func startBusyTable(ctx context.Context, ttl time.Duration) (*target, error) {
	t, err := startPostgresTable(ctx, ttl)
	if err != nil {
		return nil, err
	}
	server := t.members[0]
	t.url += "&max_conns=2"
	t.bystanders = 4
	t.covered = func(ctx context.Context, keyPrefix string) error {
		return servertest.VerifyGrouped(ctx, server, keyPrefix)
	}
	if _, err = t.wait(ctx, "first"); err == nil { // creates the table
		err = servertest.RecordGroups(ctx, server)
	}
	if err != nil {
		return nil, errors.Join(err, t.stop())
	}
	return t, nil
}

// standBy locks keys that nobody else uses, until ctx is done. The judge does not hear of them.
func (w *worker) standBy(ctx context.Context) {
	for ctx.Err() == nil {
		err := w.client.Do(ctx, "bystander/"+rand.Text(), func(context.Context, *locker.Lock) error { return nil })
		if err != nil { // as during a fault
			pace.Sleep(ctx, step)
		}
	}
}
