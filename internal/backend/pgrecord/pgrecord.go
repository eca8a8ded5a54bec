// Package pgrecord holds the SQL with which both PostgreSQL backends implement locker.TxRecordStore.
// It imports no driver.
package pgrecord

// Statements is the SQL for one table of records.
//
// Every statement but Create takes the scope as $1, a string, and the key as $2, a []byte. The scope
// separates sets of locks that share the table.
type Statements struct {
	Create string
	// Claim takes the token as $3. It returns token, seq and value, or no row if the fence is higher.
	// It fails with lock_not_available after waiting two seconds for another transaction.
	Claim string
	// Write and WriteTx take the token, seq and value as $3 to $5. They change no row if the write is
	// stale. A nil value is stored as empty.
	Write, WriteTx string
	// Read returns token, seq and value, or no row.
	Read   string
	Delete string
}

// New returns the statements for a table, whose name is already qualified and quoted. The condition durable
// is always true, and sets the level of a statement's commit. WriteTx leaves that to the caller's transaction.
func New(table, durable string) Statements {
	const row = ` WHERE scope = $1 AND lock_key = $2`
	bounded := `set_config('lock_timeout', '2s', true) <> '' AND ` + durable // both last until the statement commits
	write := `UPDATE ` + table + ` SET seq = $4, value = COALESCE($5::bytea, '')` + row + ` AND token = $3 AND seq `
	return Statements{
		Create: `CREATE TABLE IF NOT EXISTS ` + table + ` (
  scope    text NOT NULL,
  lock_key bytea NOT NULL,
  token    bigint NOT NULL,
  seq      bigint NOT NULL,
  value    bytea NOT NULL,
  PRIMARY KEY (scope, lock_key)
)`,
		Claim: `INSERT INTO ` + table + ` AS stored (scope, lock_key, token, seq, value)
			SELECT $1::text, $2::bytea, $3::bigint, 0, '' WHERE ` + bounded + `
			ON CONFLICT (scope, lock_key) DO UPDATE
			SET token = excluded.token, seq = CASE WHEN stored.token < excluded.token THEN 0 ELSE stored.seq END
			WHERE stored.token <= excluded.token RETURNING token, seq, value`,
		Write:   write + `<= $4 AND ` + bounded,
		WriteTx: write + `< $4`,
		Read:    `SELECT token, seq, value FROM ` + table + row,
		Delete:  `DELETE FROM ` + table + row + ` AND ` + bounded,
	}
}
