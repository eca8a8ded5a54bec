package filebackend

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/locker/locker"
)

// state is the content of a lock's state file. A free lock has no file.
type state struct {
	Key    string  `json:"key"`
	Holder *grant  `json:"holder,omitempty"`
	Queue  []entry `json:"queue,omitempty"` // in order of arrival
}

// entry is a stored request.
type entry struct {
	ID      string        `json:"id"`
	Label   string        `json:"label,omitempty"`
	TTL     time.Duration `json:"ttl_ns"`
	Mailbox string        `json:"mailbox,omitempty"` // the file name of the requester's mailbox
}

// grant is a request that was granted.
type grant struct {
	entry
	Token uint64        `json:"token"`
	Since int64         `json:"since_unix_us"` // for display only
	Until time.Duration `json:"until_boot_ns"` // on the boot clock
}

// start returns when the lease began, on this process's monotonic clock. That clock is read first,
// so a delay or a suspend can only make the result too early, which is safe.
func (g *grant) start() time.Time {
	mono := time.Now()
	return mono.Add(-(bootNow() - (g.Until - g.TTL)))
}

// A state file's first line holds the magic word, the format version and the CRC-32 of the JSON.
const (
	magic   = "locker-state"
	version = 1
)

func (s *state) encode() ([]byte, error) {
	body, err := json.Marshal(s)
	if err != nil {
		return nil, err
	}
	return fmt.Appendf(nil, "%s %d %08x\n%s\n", magic, version, crc32.ChecksumIEEE(body), body), nil
}

// decode parses a state file. A damaged file is an error, never a free lock.
func decode(path, key string, text []byte) (*state, error) {
	damaged := func(why string) error {
		return damageError{fmt.Errorf("state file %s is damaged (%s); "+
			"make sure that no process holds the lock, then delete the file", path, why)}
	}
	head, body, _ := bytes.Cut(text, []byte("\n"))
	body = bytes.TrimSuffix(body, []byte("\n"))
	var word string
	var written int
	var sum uint32
	if n, _ := fmt.Sscanf(string(head), "%s %d %x", &word, &written, &sum); n < 2 || word != magic {
		return nil, damaged("invalid header")
	}
	if written > version {
		return nil, damageError{fmt.Errorf("state file %s is from a later version of locker (format %d, supported: %d); "+
			"update this program", path, written, version)}
	}
	if crc32.ChecksumIEEE(body) != sum {
		return nil, damaged("checksum mismatch")
	}
	s := new(state)
	if err := json.Unmarshal(body, s); err != nil {
		return nil, damaged(err.Error())
	}
	if key != "" && s.Key != key || filepath.Base(path) != fileOf(s.Key) {
		return nil, damaged("it belongs to another key")
	}
	return s, nil
}

const (
	statePrefix = "k-"
	stateSuffix = ".json"
	tempSuffix  = ".tmp"
)

// fileOf returns the name of a key's state file: a readable part and a 128-bit hash. The hash keeps
// keys apart even if the file system ignores case or normalizes Unicode.
func fileOf(key string) string {
	readable := strings.Map(func(r rune) rune {
		if 'a' <= r && r <= 'z' || 'A' <= r && r <= 'Z' || '0' <= r && r <= '9' || r == '_' {
			return r
		}
		return '-'
	}, key)
	sum := sha256.Sum256([]byte(key))
	return statePrefix + readable[:min(len(readable), 40)] + "-" + hex.EncodeToString(sum[:16]) + stateSuffix
}

// hashIn returns the hash in the name of a state file or its temporary file.
func hashIn(file string) string {
	stem, _, _ := strings.Cut(file, ".")
	return stem[strings.LastIndexByte(stem, '-')+1:]
}

// load reads the state file of key, or of any key if key is empty.
func load(path, key string) (*state, error) {
	text, err := readFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return &state{Key: key}, nil
	}
	if err != nil {
		return nil, err
	}
	return decode(path, key, text)
}

func (s *state) heldAt(now time.Duration) bool { return s.Holder != nil && s.Holder.Until > now }

func (s *state) heldBy(id string) bool { return s.Holder != nil && s.Holder.ID == id }

// index returns a request's index in the queue, or -1.
func (s *state) index(id string) int {
	return slices.IndexFunc(s.Queue, func(e entry) bool { return e.ID == id })
}

// position returns nil unless the request is queued behind an unexpired lease.
func (s *state) position(id string, now time.Duration) *position {
	if i := s.index(id); i >= 0 && s.heldAt(now) {
		return &position{held: s.heldError(now), index: i}
	}
	return nil
}

func (s *state) heldError(now time.Duration) *locker.HeldError {
	return &locker.HeldError{Key: s.Key, Holder: s.Holder.Label, Remaining: s.Holder.Until - now}
}
