package redisbackend

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/hint"
	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/redisbackend/internal/review"
	"github.com/locker/locker/redisbackend/internal/script"
	"github.com/locker/locker/redisbackend/internal/topology"
)

// longestRollCall is the longest recovery that Open waits out. A server gives its uptime in whole
// seconds, from a cached clock.
const longestRollCall = script.RollCallTime + 2*time.Second

// recovery is the client's part in the pause of a server that may have lost locks; see recovery.lua.
// Except for nextLog, it does not change once the Backend is open.
type recovery struct {
	store  *script.Store
	router topology.Router
	logger *slog.Logger

	skipped  bool      // by Options.SkipRecovery, or because scripts cannot tell a restart
	unmarked bool      // the user may not access the marker
	opened   time.Time // when the servers first replied; zero until then

	nextLog atomic.Int64 // the earliest time for another message, in Unix nanoseconds
}

// keepsMarker reports whether this Backend stores a marker on each primary.
func (r *recovery) keepsMarker() bool { return !r.skipped && !r.unmarked }

// at returns the arguments for the primary at addr.
func (r *recovery) at(addr string) script.Recovery {
	args := script.Recovery{Marker: r.store.Marker(r.router.MarkerSuffix(addr))}
	if !r.opened.IsZero() {
		args.Age = time.Since(r.opened)
	}
	return args
}

// forKey returns the arguments for an acquire.
func (r *recovery) forKey(key string) script.Recovery {
	// A Ping guards no work, and its failure would make all processes unready at once.
	if r.skipped || strings.HasPrefix(key, hint.PingPrefix) {
		return script.Recovery{}
	}
	args := r.at(r.owner(key))
	if r.unmarked {
		args.Marker = script.NoMarker
	}
	return args
}

func (r *recovery) owner(key string) string { return r.router.Owner(r.store.StateKey(key)) }

// rollCallAt returns the roll call for the primary at addr.
func (r *recovery) rollCallAt(addr string) script.Call { return r.store.RollCall(r.at(addr)) }

// open adapts to the replies to the first roll call. If the server grants nothing for a moment, as a new
// one does, open waits, so that the first lock need not. A longer pause is left to the acquires, and so is
// one for which ctx has no time.
func (r *recovery) open(ctx context.Context, first review.RollCall) {
	r.opened = time.Now()
	r.unmarked = first.Denied
	if first.Blind {
		r.skipped = true
		r.logger.WarnContext(ctx, review.BlindRisk, "backend", name, backend.RiskKey, "two holders")
	}
	deadline, _ := ctx.Deadline()
	if first.Remaining <= longestRollCall && endsBy(first.Remaining, deadline) {
		pace.Sleep(ctx, first.Remaining)
	}
}

// endsBy reports whether a pause that begins now ends before deadline, which may be zero.
func endsBy(pause time.Duration, deadline time.Time) bool {
	return deadline.IsZero() || pause < time.Until(deadline)
}

// rollCall tells the primaries of some leases that this process knew their predecessors, if they had any.
// Without leases it tells one primary. It returns the latest takeover of those that are recovering.
func (r *recovery) rollCall(ctx context.Context, leases []locker.Lease) (tookOver script.Time, err error) {
	if !r.keepsMarker() {
		return 0, nil
	}
	owners := make(map[string]bool)
	for _, lease := range leases {
		owners[r.owner(lease.Key)] = true
	}
	if len(owners) == 0 {
		owners[r.owner("")] = true
	}
	var calls []script.Call
	for addr := range owners {
		calls = append(calls, r.rollCallAt(addr))
	}
	for _, res := range r.router.Do(ctx, calls...) {
		err = cmp.Or(err, res.Err)
		if res.Remaining > 0 {
			tookOver = max(tookOver, script.Time(res.Token))
		}
	}
	return tookOver, err
}

// refusal returns the reason why a recovering server has refused a request, and logs it once a minute.
func (r *recovery) refusal(ctx context.Context, remaining time.Duration) error {
	reason := fmt.Errorf("the server has just started or taken over, and grants nothing for another %v in case it has lost locks",
		remaining.Round(time.Millisecond))
	now := time.Now()
	next := r.nextLog.Load()
	if now.UnixNano() > next && r.nextLog.CompareAndSwap(next, now.Add(script.MaxRecovery).UnixNano()) {
		r.logger.InfoContext(ctx, reason.Error(), "backend", name)
	}
	return backend.Unavailable(reason)
}
