//go:build unix

package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
	"github.com/locker/locker/internal/test/witness"
)

// refusals checks that the servers, which are healthy again, refuse no key that is free. During the
// faults that cannot be judged, because the requests of stopped and killed workers stay behind.
func (r *run) refusals(ctx context.Context) (err error) {
	began := now(r.epoch)
	cfg := witness.Config{
		Seed: r.Seed, Prefix: r.keys[0] + "/", TTL: r.ttl, Permits: 16,
		Pace: 2 * time.Second, Duration: r.Time / 10, Window: 2 * slack(),
	}
	r.witnessed, err = searchRefusals(ctx, r.target.url, r.Broken, cfg)
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case len(r.witnessed.False) > 0:
		text := fmt.Sprintf("without any worker or fault, %d refusals had no witness; the first: %s", len(r.witnessed.False), r.witnessed.False[0])
		return &violation{Kind: "refusal", From: began, To: now(r.epoch), Text: text}
	}
	return err
}

// searchRefusals runs the witness workload on three new Clients. Bug names a broken locker, or is "".
func searchRefusals(ctx context.Context, url, bug string, cfg witness.Config) (_ witness.Report, err error) {
	net := conformance.NewNetwork()
	defer func() { err = errors.Join(err, net.Close()) }()
	for range 3 {
		l, openErr := open(ctx, url, net)
		if openErr != nil {
			return witness.Report{}, openErr
		}
		defer func() { err = errors.Join(err, l.Close()) }()
		client, newErr := locker.New(breakIt(bug, l), locker.WithTTL(cfg.TTL), locker.WithHolder("torture, searching"))
		if newErr != nil {
			return witness.Report{}, newErr
		}
		defer client.Close()
		cfg.Clients = append(cfg.Clients, client)
		_, cfg.Break = locker.As[locker.Breaker](client.Locker())
	}
	return witness.Run(ctx, cfg), nil
}
