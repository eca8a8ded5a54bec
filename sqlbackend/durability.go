package sqlbackend

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/sqlbackend/internal/pool"
)

// On PostgreSQL, a write commits with its session's current default of synchronous_commit. SET on the
// application's pool cannot lower that, but an operator can, as when a standby has died.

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
		return "(current_setting('synchronous_commit') = 'remote_apply' OR " + pool.UseDefaultLevel + " IS NOT NULL)"
	case !server.durable():
		return "true"
	}
	enough := strings.Join(commitLevels[:slices.Index(commitLevels, level)+1], "', '")
	return "(current_setting('synchronous_commit') IN ('" + enough + "') OR " +
		"set_config('synchronous_commit', '" + level + "', true) IS NOT NULL)"
}

// followsDefault reports whether writes follow the default level. They do not if the application has
// asked for a stronger one on its own sessions, which is then kept.
func (s settings) followsDefault() bool {
	return s.isPostgres() && s.commitLevel() == s["default_commit"]
}

// lowDefault selects true if a level that risks locks does not come from the server's configuration.
// The level is $1, either off or local.
const lowDefault = `SELECT source IN ('client', 'user', 'database', 'database user', 'global', 'session')
	AND ($1::text = 'off' OR current_setting('synchronous_standby_names') <> '')
	FROM pg_settings WHERE name = 'synchronous_commit'`

// warnOfLowDefault warns if the connection string, the role or the database has lowered the level.
// Those hide the server's own level, so writes cannot return to it.
func (s *store) warnOfLowDefault(ctx context.Context, server settings) {
	if s.hasLowDefault(ctx, server) {
		s.logger.WarnContext(ctx, lowDefaultWarning,
			"backend", string(Postgres), "level", server.commitLevel(), backend.RiskKey, "two holders")
	}
}

const lowDefaultWarning = "the connection string, role or database lowers synchronous_commit, " +
	"so a failover or crash can give a lock two holders: set synchronous_commit=on for the locks' connections, " +
	"which then wait for any synchronous standby, even one that is down"

func (s *store) hasLowDefault(ctx context.Context, server settings) bool {
	level := server.commitLevel()
	return isWeaker(level, "remote_write") && s.postgresSays(ctx, lowDefault, level)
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
		d.logger.WarnContext(ctx, "durability has dropped: the server's synchronous_commit was lowered, so a failover or crash can free locks",
			"backend", string(Postgres), "was", d.atOpen, "now", level)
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
