package checks

import (
	"context"
	"os/exec"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance/internal/faultnet"
)

// Network carries one client's traffic and injects faults into it.
type Network = faultnet.Network

// Opener opens a Locker whose traffic goes through a Network.
type Opener func(context.Context, *Network) (locker.Locker, error)

// Harness mirrors conformance.Harness, which documents the fields.
type Harness struct {
	Open, Small Opener
	TTL         time.Duration
	AtOnce      int
	Expire      func(ctx context.Context, lease locker.Lease) error
	EndWait     func(ctx context.Context, waiting locker.Request) error
	Server      Server
	Cluster     Cluster
	Process     func(ctx context.Context) *exec.Cmd
	Leftovers   func(ctx context.Context) (all, immortal []string, err error)
	SeedToken   func(ctx context.Context, key string, token uint64) error
	Artifacts   string
	Soak        time.Duration
	Records     bool
	Frugal      bool
	MaxConns    int

	StrictLoad, StrictRoutine, StrictRelease bool
}

// Server mirrors conformance.Server.
type Server struct {
	Pause, Resume, Crash, Restart, Wipe, Kill, Start func(context.Context) error

	RefuseWrites, AcceptWrites func(context.Context) error
}

// Cluster mirrors conformance.Cluster.
type Cluster struct {
	Members         []Server
	Leader          func(context.Context) (int, error)
	MoveLeader      func(context.Context) error
	Asynchronous    bool
	Isolate, Rejoin func(ctx context.Context, member int) error
	Election        time.Duration
}

// independent reports whether the cluster is leaderless, so that a call may return before every
// member has seen it.
func (c Cluster) independent() bool { return c.complete() && c.Leader == nil }

// complete reports whether the cluster checks can run.
func (c Cluster) complete() bool {
	for _, m := range c.Members {
		if m.Pause == nil || m.Resume == nil || m.Kill == nil || m.Start == nil {
			return false
		}
	}
	return len(c.Members) >= 3
}
