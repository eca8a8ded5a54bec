package checks

import (
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"hash/fnv"
	"math/bits"
	"slices"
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

	auxiliary := auxiliaryNames()
	auxiliary = auxiliary[:t.many(len(auxiliary))]
	t.usedBeside(l, observer, "x/", auxiliary, []string{"k"})
	t.usedBeside(l, observer, "y/", []string{"k"}, auxiliary)

	longest := t.key(strings.Repeat("k", locker.MaxKeyLength-len(t.key(""))))
	keys := []string{longest, longest[:len(longest)-1] + "l", longest[:len(longest)-1]}
	for _, i := range []int{len(longest) / 2, len(longest) * 3 / 4} { // for a name made of both ends
		keys = append(keys, longest[:i]+"l"+longest[i+1:])
	}
	for _, suffix := range []string{
		"", "k", "K", "l", "kk", "k ", " k", "k\n", "k/", "/k", "k/k", "k:", "k:k", "k.k", "k*", "k?", "k%", "k%6b", `k\`, `k'`, "k;",
		"{k}", "{k", "k}", "{}", "{k}{k}", "k{k}", "é", "e\u0301", "É", "ﬀ", "ff", "ı", "i", "I",
		"plumless", "buckeroo", // have the same CRC-32
		"Aa", "BB", // have the same Java hashCode
	} {
		keys = append(keys, t.key(suffix))
	}
	for name, hash := range shortHashes {
		keys = append(keys, t.colliding(name, hash)...)
	}
	names := spellings()
	for _, suffix := range names[:t.many(len(names))] {
		keys = append(keys, t.key(suffix))
	}
	slices.Sort(keys)
	t.allDistinct(l, observer, slices.Compact(keys))

	// Hold many random keys, and try for each the key that differs in the last byte.
	random := make([]locker.Lease, t.many(400))
	many := t.upTo(len(random), 2*t.TTL, func(i int) { random[i] = t.acquire(l, t.key(word(16)+"a"), ttl(t.long)) })
	t.parallel(many, func(i int) { t.mustBeFree(observer, strings.TrimSuffix(random[i].Key, "a")+"b") })
	t.parallel(many, func(i int) { t.release(l, random[i]) })
}

// allDistinct holds all keys at once, and then releases them one by one.
func (t *trial) allDistinct(l, observer locker.Locker, keys []string) {
	leases := make([]locker.Lease, len(keys))
	t.parallel(len(keys), func(i int) {
		lease, err := l.Acquire(t.ctx, t.request(keys[i], noWait, ttl(t.long), labelled(keys[i])))
		if errors.Is(err, locker.ErrHeld) { // the label names the other key
			t.Fatalf(Liveness, "the unused key %q shares its name on the server with another: %v", keys[i], err)
		} else if err != nil {
			t.Fatalf(Liveness, "acquiring the free key %q: %v", keys[i], err)
		}
		leases[i] = lease
	})
	t.parallel(len(keys), func(i int) {
		t.stillHas(l, observer, leases[i], "the use of similar keys")
		t.mustBeFree(observer, keys[i])
	})
}

// usedBeside verifies that the keys with the held names outlast a lock on each of the used ones. It passes
// over a key that cannot be acquired: allDistinct reports that, but then cannot see two holders.
func (t *trial) usedBeside(l, observer locker.Locker, prefix string, held, used []string) {
	leases, errs := make([]locker.Lease, len(held)), make([]error, len(held))
	t.parallel(len(held), func(i int) { leases[i], errs[i] = t.tryLong(t.ctx, l, t.key(prefix+held[i])) })
	t.parallel(len(used), func(i int) {
		if lease, err := t.tryLong(t.ctx, observer, t.key(prefix+used[i])); err == nil {
			_ = observer.Release(t.ctx, lease) // only its effect matters
		}
	})
	t.parallel(len(held), func(i int) {
		if errs[i] == nil {
			t.stillHas(l, observer, leases[i], "the use of similar keys")
		}
	})
}

// punctuation is every printable ASCII character that is not a letter, a digit or a space.
const punctuation = "!\"#$%&'()*+,-./:;<=>?@[\\]^_`{|}~"

// spellings returns names that become equal under common ways to escape, clean or extend a key.
func spellings() []string {
	names := []string{
		"ab", "a__b", "a--b", "a//b", "a/./b", "a/x/../b", "a/b/", "a/b.", "a/b/.", "a/b/..", "a%252Fb",
		"a\r\nb", `a\nb`, `a\tb`, "a&amp;b", "a&lt;b", "a''b", `a""b`, `a\\b`, "a%%b", "a::b", "a  b",
		"🔒", "🔑", "\ufffd", "?", "e", "ß", "ss", "k\u200b", "ｋ", "1", "01", "1.0",
		"a", "G", "xa", "xG", "xxa", "xxG", // their base64 differs only in case
	}
	for _, c := range punctuation + " \t\né" {
		names = append(names, fmt.Sprintf("a%cb", c))
	}
	for _, c := range " /:.\né" {
		var upper string
		for _, b := range []byte(string(c)) {
			upper += fmt.Sprintf("%%%02X", b)
		}
		for _, escaped := range []string{upper, strings.ToLower(upper)} {
			for _, escape := range []string{"%", "_", "-", "=", "~", `\x`} {
				names = append(names, "a"+strings.ReplaceAll(escaped, "%", escape)+"b")
			}
		}
		name := []byte(fmt.Sprintf("a%cb", c))
		names = append(names, fmt.Sprintf(`a\%cb`, c), fmt.Sprintf(`a\u%04xb`, c),
			hex.EncodeToString(name), base64.RawURLEncoding.EncodeToString(name))
	}
	for _, c := range `%+?#&=\"'*_{` {
		names = append(names, fmt.Sprintf("a%%%02Xb", c))
	}
	return append(names, auxiliaryNames()...)
}

// auxiliaryNames returns names that backends give to further records of the key "k".
func auxiliaryNames() []string {
	var names []string
	for _, separator := range []string{":", "/", "."} {
		for _, record := range []string{"lock", "token", "version", "queue", "meta", "tmp"} {
			names = append(names, "k"+separator+record)
		}
	}
	return names
}

// shortHashes are 32-bit hashes that backends often use when a server names locks by number.
var shortHashes = map[string]func(key string) uint32{"FNV-1a": fnv1a, "hashtext": hashtext}

// colliding returns two keys with the same hash, which takes about 80,000 tries. It catches only a
// backend that hashes the key without a prefix.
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

// hashtext is PostgreSQL's variant of Bob Jenkins' lookup3, which is often passed to
// pg_advisory_lock.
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
