package client_test

import (
	"context"
	"testing"
	"time"

	"github.com/locker/locker"
)

func TestReleaseAwaitsItsBatch(t *testing.T) {
	const second, renewal = time.Second, 20 * time.Second
	for name, test := range map[string]struct {
		opts        []locker.Option
		pause, took time.Duration
		want        error
	}{
		"pause":           {pause: 12 * second, took: 11 * second},
		"after-min-hold":  {pause: 12 * second, took: 11 * second, opts: []locker.Option{locker.WithMinHold(second)}},
		"outage":          {pause: 30 * second, took: 15 * second, want: locker.ErrUnavailable},
		"release-timeout": {pause: 12 * second, took: second, want: locker.ErrUnavailable, opts: []locker.Option{locker.WithReleaseTimeout(second)}},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				b := &batching{spy: newSpy(t)}
				locks := acquireMany(t, newClient(t, b, append(test.opts, locker.WithTTL(3*renewal))...), 2)
				b.on("extend", func(int) fault { return travels(renewal+test.pause-b.now(), 0) })
				b.at(renewal + second)
				matches(t, locks[0].Release(context.Background()), test.want)
				equal(t, "the time of Release", b.now()-renewal-second, test.took)
			})
		})
	}
}
