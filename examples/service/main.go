// Service is a small replicated service. One copy at a time is the leader. Every copy serves a
// readiness probe at /ready and metrics at /debug/vars, and shuts down cleanly on SIGTERM.
//
//	LOCKER_URL=redis://localhost:6379 go run ./examples/service -listen localhost:8081
package main

import (
	"context"
	"errors"
	"expvar"
	"flag"
	"log"
	"log/slog"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/locker/locker"
	_ "github.com/locker/locker/redisbackend"
)

var (
	events = expvar.NewMap("events") // counts by kind
	term   = expvar.NewInt("term")   // the fencing token while this copy leads, otherwise 0
)

func main() {
	url := os.Getenv("LOCKER_URL") // not a flag: expvar publishes the command line
	listen := flag.String("listen", "localhost:8080", "the address for the probe and metrics")
	ttl := flag.Duration("ttl", 15*time.Second, "how long the other copies wait for a dead leader")
	flag.Parse()
	if err := run(url, *listen, *ttl); err != nil {
		log.Fatal(err)
	}
}

func run(url, listen string, ttl time.Duration) error {
	signaled, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	client, err := locker.Open(signaled, url,
		locker.WithConnectWait(time.Minute),
		locker.WithTTL(ttl),
		locker.WithMargin(ttl/5),
		locker.WithLogger(slog.Default()),
		locker.WithObserver(func(_ context.Context, e locker.Event) { events.Add(e.Kind.String(), 1) }),
	)
	if err != nil {
		return err
	}
	http.Handle("GET /ready", ready(client))
	server := &http.Server{Addr: listen, ReadHeaderTimeout: 5 * time.Second}

	failed := make(chan error, 2)
	go func() { failed <- server.ListenAndServe() }()
	go func() { failed <- campaign(client) }()
	select {
	case err = <-failed:
	case <-signaled.Done():
		stop() // a second signal ends the process at once
	}

	// Shutdown ends the term, waits for lead to return, and then hands the lock on.
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	return errors.Join(err, server.Shutdown(ctx), client.Shutdown(ctx))
}

// campaign keeps this copy a candidate until the Client shuts down. Lead returns whenever lead does,
// even with an error from its own database.
func campaign(client *locker.Client) error {
	retry := time.Tick(time.Second)
	for {
		err := client.Lead(context.Background(), "service/leader", lead)
		if errors.Is(err, locker.ErrClosed) {
			return err
		}
		slog.Error("no longer leading", "error", err)
		<-retry
	}
}

// lead does the leader's work until the term ends.
func lead(ctx context.Context, lock *locker.Lock) error {
	term.Set(int64(lock.Token()))
	defer term.Set(0)
	for tick := time.Tick(5 * time.Second); ; {
		slog.Info("leading", "token", lock.Token()) // real work sends the token with each write
		select {
		case <-tick:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func ready(client *locker.Client) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), 2*time.Second)
		defer cancel()
		if err := client.Ping(ctx); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		}
	}
}
