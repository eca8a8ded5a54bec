-- The grant of one key on PostgreSQL, as the backend sends it to a server with default settings.
-- "Why it is safe" in ../safety.go has the other writes.
--
--   $1 key   $2 request ID   $3 holder   $4 TTL in nanoseconds   $5 new version   $6 stamp
--
-- The floor is the token of the row with the empty key. The statement reads the key's row and the
-- floor in one snapshot. It writes only if the floor is below the stamp, and the row is missing, or
-- has no running lease and still has the version that was read.
--
-- A grant that is barred, with times and stamps in seconds:
--
--   time  client                                    server                        floor  version
--   100   sends the grant with stamp 95; the                                      70     a
--         network delays it
--   101   gives up, and starts to withdraw
--   102   bars the grant                            raises the floor              95     a
--   103   reads the row, which is free, and         writes the row                95     b
--         writes it as released over version a
--   104                                             the grant arrives, and reads  95     b
--                                                   version b; 95 < 95 is false,
--                                                   so it writes nothing
--
-- Without the bar, the grant would write over version b, and the key would be held for nobody until
-- its TTL ends. A grant that took its snapshot before 102 passes the floor, but has read version a.
-- So either it fails against version b, or it writes first, and the withdrawal releases that row.
--
-- make update writes the rest of this file.

/* by key */ WITH seen AS (
	SELECT request.*, version, request_id, holder, COALESCE(token, floor) AS token, ttl_ns, written_us, floor, now
	FROM (SELECT COALESCE((SELECT token FROM "public"."locker_leases" WHERE lock_key = ''), 0) AS floor, (extract(epoch FROM statement_timestamp()) * 1000000)::bigint AS now OFFSET 0) always
	CROSS JOIN (SELECT $1::bytea, $2::text, $3::bytea, $4::bigint, 1) request (key, new_id, new_holder, new_ttl, n)
	LEFT JOIN LATERAL (SELECT lock_key, version, request_id, holder, token, ttl_ns, written_us FROM "public"."locker_leases" WHERE lock_key = request.key OFFSET 0) found ON true
	ORDER BY n
), granted AS (
	INSERT INTO "public"."locker_leases" AS stored (lock_key, version, request_id, holder, token, ttl_ns, written_us)
	SELECT key, $5, new_id, new_holder, GREATEST(token + 1, now), new_ttl, now FROM seen
	WHERE floor < $6 AND CASE WHEN current_setting('synchronous_commit') = 'remote_apply' THEN true WHEN set_config('synchronous_commit', NULL, true) NOT IN ('local', 'off') THEN true ELSE set_config('synchronous_commit', CASE current_setting('synchronous_standby_names') WHEN '' THEN 'on' ELSE 'local' END, true) IS NOT NULL END AND CASE
		WHEN version IS NULL THEN true
		WHEN ttl_ns > GREATEST(0, now - written_us) * 1000 THEN false
		ELSE (SELECT true FROM "public"."locker_leases" WHERE lock_key = seen.key AND version = seen.version FOR UPDATE SKIP LOCKED) END
	ON CONFLICT (lock_key) DO UPDATE
	SET version = $5, request_id = excluded.request_id, holder = excluded.holder, token = excluded.token,
		ttl_ns = excluded.ttl_ns, written_us = excluded.written_us
	WHERE stored.version = (SELECT version FROM seen WHERE key = excluded.lock_key)
	RETURNING lock_key, current_setting('synchronous_commit') AS commit_level
)
SELECT key, version, request_id, holder, token, ttl_ns, written_us, now, (pg_is_in_recovery() OR current_setting('transaction_read_only') = 'on')::int,
	(SELECT commit_level FROM granted WHERE lock_key = key) FROM seen;
