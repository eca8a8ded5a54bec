package review

import (
	"context"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker/redisbackend/internal/script"
	"github.com/locker/locker/redisbackend/internal/transport"
)

// BlindRisk describes what follows from [RollCall.Blind].
const BlindRisk = "scripts cannot read INFO, so a restart or a failover can give a key two holders; " +
	"allow that command, or set skip_recovery=true to accept this"

// RollCall is what servers have replied to [script.Store.RollCall]. A roll call that has failed for another
// reason reveals nothing.
type RollCall struct {
	Blind     bool          // scripts cannot tell a restart
	Denied    bool          // the user may not access the marker
	Remaining time.Duration // of the recovery, for the longest TTL
}

// RollCall combines the replies of all servers.
func (r Report) RollCall() (all RollCall) {
	for _, s := range r.servers {
		all.Blind = all.Blind || s.rollCall.Blind
		all.Denied = all.Denied || s.rollCall.Denied
		all.Remaining = max(all.Remaining, s.rollCall.Remaining)
	}
	return all
}

// queueRollCall adds the roll call to pipe, so that it takes no round trip. It returns nil if there is none.
func (e Examiner) queueRollCall(ctx context.Context, pipe redis.Pipeliner, addr string) *redis.Cmd {
	if e.RollCall == nil {
		return nil
	}
	call := e.RollCall(addr)
	return pipe.Do(ctx, script.Command([]*script.Call{&call}, true)...)
}

func readRollCall(cmd *redis.Cmd) RollCall {
	if cmd == nil {
		return RollCall{}
	}
	reply, _ := script.ParseReply(cmd.Val(), 0)
	return RollCall{
		Blind:     reply.Status == script.Skipped,
		Denied:    transport.HasCode(cmd.Err(), "NOPERM"),
		Remaining: reply.Remaining,
	}
}
