package servertest

import (
	"context"
	"database/sql"
	"fmt"
)

// recordGroups notes the keys that a statement has granted or released together with another. A
// renewal is neither: it moves written_us past the token.
const recordGroups = `CREATE TABLE grouped_keys (lock_key bytea, released boolean);
CREATE FUNCTION record_group() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
	INSERT INTO grouped_keys SELECT lock_key, ttl_ns = 0 FROM written
	WHERE (SELECT count(*) FROM written) > 1 AND (ttl_ns = 0 OR written_us <= token);
	PERFORM pg_sleep(0.002);
	RETURN NULL;
END $$;
CREATE TRIGGER inserted AFTER INSERT ON locker_leases REFERENCING NEW TABLE AS written EXECUTE FUNCTION record_group();
CREATE TRIGGER updated AFTER UPDATE ON locker_leases REFERENCING NEW TABLE AS written EXECUTE FUNCTION record_group()`

// RecordGroups makes a PostgreSQL server record which grants and releases of table locks share a
// statement. It also delays each write, so that a light load keeps a pool busy. The default lock table
// must exist, and the driver pgx must be registered.
func RecordGroups(ctx context.Context, s *Server) error {
	db, err := sql.Open("pgx", s.URL)
	if err != nil {
		return err
	}
	defer db.Close()
	_, err = db.ExecContext(ctx, recordGroups)
	return err
}

// VerifyGrouped returns an error unless [RecordGroups] has recorded both a grant and a release of keys
// that start with prefix.
func VerifyGrouped(ctx context.Context, s *Server, prefix string) error {
	db, err := sql.Open("pgx", s.URL)
	if err != nil {
		return err
	}
	defer db.Close()
	const count = `SELECT count(*) FILTER (WHERE NOT released), count(*) FILTER (WHERE released)
		FROM grouped_keys WHERE position($1::bytea IN lock_key) = 1`
	var grants, releases int
	if err := db.QueryRowContext(ctx, count, []byte(prefix)).Scan(&grants, &releases); err != nil {
		return err
	}
	if grants == 0 || releases == 0 {
		return fmt.Errorf("%d grants and %d releases of %s* have shared a statement, want some of each", grants, releases, prefix)
	}
	return nil
}
