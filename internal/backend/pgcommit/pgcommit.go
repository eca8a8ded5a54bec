// Package pgcommit holds the SQL that makes the writes of both PostgreSQL backends durable, whatever
// synchronous_commit says. It imports no driver.
//
// A write always waits for the disk. It also waits for a synchronous standby, unless the server's own
// configuration has lowered the level. That is how an operator gets past a standby that has died.
package pgcommit

// Overridden is a condition on the row of synchronous_commit in pg_settings. It holds if a role, a database
// or a client has chosen the level, which hides the server's own.
const Overridden = `source IN ('client', 'user', 'database', 'database user', 'global', 'session')`

// flushed is the weakest level for a write. Without a standby, "on" waits for no more than "local", and is
// not mistaken for a drop.
const flushed = `CASE current_setting('synchronous_standby_names') WHEN '' THEN 'on' ELSE 'local' END`

// Flush is a condition that is always true. It makes the transaction wait for the disk, but for no standby.
const Flush = `set_config('synchronous_commit', ` + flushed + `, true) IS NOT NULL`

// Durable is a condition that is always true. It applies the package's rule to the transaction. If the level
// is low, it reads pg_settings, which is too slow for every grant of a lock.
const Durable = `CASE WHEN current_setting('synchronous_commit') NOT IN ('local', 'off') THEN true
	WHEN (SELECT ` + Overridden + ` FROM pg_settings WHERE name = 'synchronous_commit')
	THEN set_config('synchronous_commit', 'on', true) IS NOT NULL ELSE ` + Flush + ` END`
