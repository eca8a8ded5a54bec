// Package quiettest checks that a service which seldom takes a lock logs nothing on a healthy server.
package quiettest

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/internal/test/servertest"
)

// Log collects what a logger writes at the default level.
type Log struct {
	mu   sync.Mutex
	text strings.Builder
}

// Logger returns a logger that writes to l.
func (l *Log) Logger() *slog.Logger { return slog.New(slog.NewTextHandler(l, nil)) }

// Write implements [io.Writer].
func (l *Log) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(line)
}

// String returns what was logged.
func (l *Log) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// WantEmpty fails the test if anything was logged.
func (l *Log) WantEmpty(t *testing.T) {
	t.Helper()
	if text := l.String(); text != "" {
		t.Errorf("the log is not empty:\n%s", text)
	}
}

const (
	// ttl leaves a busy machine time for renewals.
	ttl = 6 * time.Second
	// rest outlasts the TTL, and the time that etcd takes to notice an expiry.
	rest = ttl + 2*time.Second
	// rounds together outlast three scans for unused records of a table, the last of which deletes one.
	rounds = 4
)

// Run uses the server at url for about 35 s. Stores that are scanned more seldom clean up when they are
// opened, so each round also has a new Client.
func Run(t *testing.T, url string) {
	t.Helper()
	var log Log
	open := func() *locker.Client {
		client, err := locker.Open(t.Context(), url, locker.WithTTL(ttl), locker.WithLogger(log.Logger()))
		servertest.Must(t, err)
		t.Cleanup(func() { _ = client.Close() })
		return client
	}
	nothing := func(context.Context, *locker.Lock) error { return nil }
	service, standby := open(), open()
	servertest.Must(t, service.Do(t.Context(), "once", nothing))
	leader, err := open().Acquire(t.Context(), "leader")
	servertest.Must(t, err)
	for range rounds {
		servertest.Must(t, service.Do(t.Context(), "rare", nothing))
		if err := standby.Do(t.Context(), "leader", nothing, locker.WithWait(time.Second)); !errors.Is(err, locker.ErrHeld) {
			t.Errorf("the standby got %v, want ErrHeld", err)
		}
		cron := open()
		servertest.Must(t, cron.Do(t.Context(), "cron", nothing))
		servertest.Must(t, cron.Close())
		pace.Sleep(t.Context(), rest)
	}
	servertest.Must(t, leader.Release(t.Context()))
	servertest.Must(t, errors.Join(service.Close(), standby.Close()))
	log.WantEmpty(t)
}
