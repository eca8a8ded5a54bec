package pgbackend

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
)

// keyspace are the advisory locks of one key. PostgreSQL names them by 64 bits, so each is a part of a hash of prefix and
// key: two keys meet by chance once in 2^64, and nobody can make them meet on purpose.
type keyspace struct {
	lock int64 // held by the holder
	gate int64 // held by the first of those who wait, and wanted by the others
	draw int64 // held by that one while it waits with its token: no other is drawn for the key before it has the lock
	// mark begins the name of a fourth lock, a pair of int4, in which the holder keeps its token for others to see: 24 bits
	// of the hash, then the lowest 40 of the token.
	mark int32
}

func spaceOf(prefix, key string) keyspace {
	sum := sha256.Sum256([]byte(prefix + "\x00" + key))
	return keyspace{
		lock: int64(binary.BigEndian.Uint64(sum[0:])),
		gate: int64(binary.BigEndian.Uint64(sum[8:])),
		draw: int64(binary.BigEndian.Uint64(sum[20:])),
		mark: int32(binary.BigEndian.Uint32(sum[16:])) &^ 0xff,
	}
}

// LockID is the advisory lock that stands for a key: the first 64 bits of the SHA-256 of prefix, a NUL byte and key. With it
// an administrator finds the lock in pg_locks, as classid (the upper half) and objid (the lower) with objsubid 1, and a
// program that is not written in Go takes the same lock.
func LockID(prefix, key string) int64 { return spaceOf(prefix, key).lock }

// mark names the lock that keeps a token.
type mark struct{ class, object int32 }

const tokenBits = 40 // of a token that are kept in a mark

func (k keyspace) marked(token uint64) mark {
	return mark{k.mark | int32(token>>32&0xff), int32(uint32(token))}
}

// String is what stands in SQL. Without quotes the smallest number would be an int8 there.
func (m mark) String() string { return fmt.Sprintf("'%d', '%d'", m.class, m.object) }

// token is the one that is kept: the greatest with these bits that is not above the newest token of all.
func (m mark) token(newest uint64) uint64 {
	const span = 1 << tokenBits
	token := newest&^(span-1) | uint64(m.class&0xff)<<32 | uint64(uint32(m.object))
	if token > newest && token >= span {
		token -= span
	}
	return token
}
