package sqlbackend

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/hex"
	"slices"
	"strconv"
	"strings"

	"github.com/locker/locker/casbackend"
)

func (s *store) Renew(ctx context.Context, entries []casbackend.Entry) ([]casbackend.Version, error) {
	entries = slices.Clone(entries)
	versions, err := trusted(ctx, s, renewing, func(c session) ([]casbackend.Version, error) {
		version := casbackend.Version(rand.Text())
		statement, args := s.sql.renew(version, entries)
		rows, err := c.exec(statement, args...)
		versions := make([]casbackend.Version, len(entries))
		switch {
		case err != nil || rows == 0:
			return versions, err
		case rows == int64(len(entries)):
			return slices.Repeat([]casbackend.Version{version}, len(entries)), nil
		}
		// MySQL has no RETURNING, so read which rows were written.
		keys := paddedKeys(entries)
		stored, err := c.entries(s.sql.read(len(keys)), keys...)
		for i, e := range entries {
			if slices.ContainsFunc(stored, func(got casbackend.Entry) bool {
				return got.Key == e.Key && got.Version == version && got.ID == e.ID && got.Token == e.Token && got.TTL == e.TTL
			}) {
				versions[i] = version
			}
		}
		return versions, err
	})
	return versions, s.explain(err)
}

// renew returns the statement that gives the entries' rows a new version, and its arguments.
func (s *statements) renew(version casbackend.Version, entries []casbackend.Entry) (string, []any) {
	if s.numbered {
		return s.renewWhere + inArrays, []any{
			string(version),
			array(entries, appendKey),
			array(entries, func(b []byte, e casbackend.Entry) []byte { return strconv.AppendQuote(b, e.ID) }), // printable ASCII
			array(entries, func(b []byte, e casbackend.Entry) []byte { return strconv.AppendUint(b, e.Token, 10) }),
			array(entries, func(b []byte, e casbackend.Entry) []byte { return strconv.AppendInt(b, int64(e.TTL), 10) }),
		}
	}
	keys := paddedKeys(entries)
	args := append([]any{string(version)}, keys...)
	for i, key := range keys {
		e := entries[i%len(entries)]
		args = append(args, key, e.ID, int64(e.Token), int64(e.TTL))
	}
	return s.renewWhere + "lock_key IN " + placeholders(len(keys)) + " AND CASE lock_key" +
		strings.Repeat(" WHEN ? THEN request_id = ? AND token = ? AND ttl_ns = ?", len(keys)) + " END", args
}

// inArrays selects rows on PostgreSQL, where a thousand arguments would cost more than the update.
// IS TRUE keeps the subquery from becoming a join, which could lock rows in the order of the batch.
const inArrays = `lock_key = ANY($2::bytea[]) AND ((lock_key, request_id, token, ttl_ns) IN
	(SELECT * FROM unnest($2::bytea[], $3::text[], $4::bigint[], $5::bigint[]))) IS TRUE`

// array returns a PostgreSQL array as text, which every driver can send.
func array(entries []casbackend.Entry, appendElement func([]byte, casbackend.Entry) []byte) string {
	text := []byte{'{'}
	for i, e := range entries {
		text = append(appendElement(text, e), ',')
		if i == 0 {
			text = slices.Grow(text, len(text)*len(entries))
		}
	}
	return string(bytes.TrimSuffix(text, []byte{','})) + "}"
}

func appendKey(b []byte, e casbackend.Entry) []byte {
	return append(hex.AppendEncode(append(b, `"\\x`...), []byte(e.Key)), '"')
}

func paddedKeys(entries []casbackend.Entry) []any {
	keys := make([]any, padded(len(entries)))
	for i := range keys {
		keys[i] = []byte(entries[i%len(entries)].Key)
	}
	return keys
}
