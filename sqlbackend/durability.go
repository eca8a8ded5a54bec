package sqlbackend

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/pgcommit"
	"github.com/locker/locker/sqlbackend/internal/pool"
)

// On PostgreSQL, a write commits with its session's current default of synchronous_commit, within the rule of
// package pgcommit. SET on the application's pool cannot lower that, but an operator can, as when a standby
// has died.

// commitLevels are the values of synchronous_commit, strongest first.
var commitLevels = []string{"remote_apply", "on", "remote_write", "local", "off"}

func isWeaker(level, than string) bool {
	return slices.Index(commitLevels, level) > slices.Index(commitLevels, than)
}

// commitCondition returns a condition that is always true, and sets the transaction's level.
func commitCondition(server settings) string {
	level := server.commitLevel()
	switch {
	case server.followsDefault():
		return "CASE WHEN current_setting('synchronous_commit') = 'remote_apply' THEN true " +
			"WHEN " + pool.UseDefaultLevel + " NOT IN ('local', 'off') THEN true ELSE " + pgcommit.Flush + " END"
	case !server.durable():
		return "true"
	}
	enough := strings.Join(commitLevels[:slices.Index(commitLevels, level)+1], "', '")
	return "(current_setting('synchronous_commit') IN ('" + enough + "') OR " +
		"set_config('synchronous_commit', '" + level + "', true) IS NOT NULL)"
}

// followsDefault reports whether writes follow the default level. They do not if the application has
// asked for a stronger one on its own sessions, or raiseCommitLevel has. That one is then kept.
func (s settings) followsDefault() bool {
	return s.isPostgres() && s.commitLevel() == s["default_commit"]
}

// raiseCommitLevel replaces the levels that PostgreSQL has reported with those that writes get.
func (s settings) raiseCommitLevel() {
	if s.is("commit_overridden", "true") && isWeaker(s.commitLevel(), "remote_write") {
		s["synchronous_commit"] = "on" // as if the application had asked for it
	}
	if s.is("default_commit", "off") {
		s["default_commit"] = "local"
	}
}

// forgetDrop is how long writes must have been durable again before another drop is reported. Sessions
// can disagree for a while, because some changes of the default apply only to new ones.
const forgetDrop = time.Minute

// durability reports when writes commit with a weaker level than at the start.
type durability struct {
	logger *slog.Logger
	atOpen string

	mu       sync.Mutex
	reported string    // the level in the last warning
	lastSeen time.Time // when a weaker level was last used
}

// observe records the level with which a write has committed.
func (d *durability) observe(ctx context.Context, level string) {
	if !isWeaker(level, d.atOpen) {
		return
	}
	news := d.noteDrop(level)
	if news {
		d.logger.WarnContext(ctx, "durability has dropped: synchronous_commit was lowered, so a failover can free locks",
			"backend", string(Postgres), "was", d.atOpen, "now", level, backend.RiskKey, "two holders")
	}
}

// noteDrop records the use of a weaker level, and reports whether that is worth a warning.
func (d *durability) noteDrop(level string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	news := time.Since(d.lastSeen) > forgetDrop || isWeaker(level, d.reported)
	if news {
		d.reported = level
	}
	d.lastSeen = time.Now()
	return news
}
