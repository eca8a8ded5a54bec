package checks

import (
	"encoding/binary"
	"errors"
	"hash/fnv"
	"math/bits"
	"strings"

	"github.com/locker/locker"
)

func keysAreIndependent(t *trial) {
	l, _ := t.open()
	observer, _ := t.open()
	for what, key := range map[string]string{
		"an empty key": "", "a key that is too long": strings.Repeat("k", locker.MaxKeyLength+1),
		"a key with a NUL": t.key("k\x00"), "a key that is not UTF-8": t.key("k\xff"),
	} {
		if lease, err := l.Acquire(t.ctx, t.request(key, noWait)); err == nil || errors.Is(err, locker.ErrHeld) {
			t.Errorf(Hygiene, "%s: got token %d and error %v, want a validation error", what, lease.Token, err)
		} else {
			t.wrapped(err)
		}
	}

	longest := t.key(strings.Repeat("k", locker.MaxKeyLength-len(t.key(""))))
	keys := []string{longest, longest[:len(longest)-1] + "l", longest[:len(longest)-1]}
	for _, suffix := range []string{
		"", "k", "K", "l", "kk", "k ", " k", "k\n", "k/", "/k", "k/k", "k:", "k:k", "k.k", "k*", "k?", "k%", "k%6b", `k\`, `k'`, "k;",
		"{k}", "{k", "k}", "{}", "{k}{k}", "k{k}", "é", "e\u0301", "É", "ﬀ", "ff", "ı", "i", "I",
		"plumless", "buckeroo", // have the same CRC-32
		"Aa", "BB", // and these the same hash wherever a hash is 31 times the one before, and the next letter
	} {
		keys = append(keys, t.key(suffix))
	}
	for name, hash := range shortHashes {
		keys = append(keys, t.colliding(name, hash)...)
	}
	leases := make([]locker.Lease, len(keys))
	for i, key := range keys {
		leases[i] = t.acquire(l, key, ttl(long))
	}
	for i, key := range keys {
		t.mustBeHeld(observer, key)
		t.release(l, leases[i])
		t.mustBeFree(observer, key)
	}

	// Random keys, and for each a neighbour that differs in the last byte. All are held before the first neighbour is
	// tried, and stay held until the last was.
	const many = 1000
	random := make([]locker.Lease, many)
	t.parallel(many, func(i int) { random[i] = t.acquire(l, t.key(word(16)+"a"), ttl(long)) })
	t.parallel(many, func(i int) { t.mustBeFree(observer, strings.TrimSuffix(random[i].Key, "a")+"b") })
	t.parallel(many, func(i int) { t.release(l, random[i]) })
}

// shortHashes have 32 bits, and often name locks on servers that want numbers. Others collide for keys in the list above.
var shortHashes = map[string]func(key string) uint32{"FNV-1a": fnv1a, "hashtext": hashtext}

// colliding finds two keys with the same hash, among some 80,000. It finds those out who hash the key alone, without a prefix
// of their own.
func (t *trial) colliding(name string, hash func(key string) uint32) []string {
	seen := make(map[uint32]string)
	for {
		key := t.key(name + "/" + word(8))
		sum := hash(key)
		if other, ok := seen[sum]; ok && other != key {
			return []string{other, key}
		}
		seen[sum] = key
	}
}

func fnv1a(key string) uint32 {
	h := fnv.New32a()
	_, _ = h.Write([]byte(key))
	return h.Sum32()
}

// hashtext is PostgreSQL's function of that name, which many give to pg_advisory_lock: Bob Jenkins' lookup3 in its own dress.
func hashtext(key string) uint32 {
	a := 0x9e3779b9 + uint32(len(key)) + 3923095
	b, c := a, a
	word := binary.LittleEndian.Uint32
	rest := []byte(key)
	for ; len(rest) >= 12; rest = rest[12:] {
		a, b, c = a+word(rest), b+word(rest[4:]), c+word(rest[8:])
		for _, n := range []int{4, 6, 8, 16, 19, 4} {
			a = (a - c) ^ bits.RotateLeft32(c, n)
			c += b
			a, b, c = b, c, a
		}
	}
	var tail [12]byte
	copy(tail[:], rest)
	a, b, c = a+word(tail[:]), b+word(tail[4:]), c+word(tail[8:])<<8
	for _, n := range []int{14, 11, 25, 16, 4, 14, 24} {
		c = (c ^ b) - bits.RotateLeft32(b, n)
		a, b, c = b, c, a
	}
	return b
}
