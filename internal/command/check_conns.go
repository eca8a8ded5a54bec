package command

import (
	"context"

	"github.com/locker/locker/conformance"
	common "github.com/locker/locker/internal/backend"
)

// defaultAtOnce is the default of --at-once. A higher value lifts the limit on connections.
const defaultAtOnce = 4

// uncountedConns allows for the connections that the suite cannot count: the command's own, those of
// the holders that it starts as processes, and those that the server is still closing.
const uncountedConns = 8

// limitingConns returns the context for a review that makes h leave half of the server's free
// connections alone, if the backend counts them.
func limitingConns(ctx context.Context, h *conformance.Harness) context.Context {
	return common.WithFreeConns(ctx, func(free int) { h.MaxConns = max(1, free/2-uncountedConns) })
}

// withSmallPool keeps the suite's many clients of a lock table from opening eight connections each.
func (t target) withSmallPool() target {
	switch t.parsed.Scheme {
	case "postgres+table", "postgresql+table", "mysql", "mariadb":
		return t.withDefault("max_conns", "3")
	}
	return t
}
