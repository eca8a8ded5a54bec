package filebackend

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/locker/locker"
)

// state is the content of a lock's state file. A free lock has no file.
// Others and entry.Shared are stored indirectly; see sharedPrefix.
type state struct {
	Key    string  `json:"key"`
	Holder *grant  `json:"holder,omitempty"` // the writer, or the reader whose lease ends last
	Others []grant `json:"-"`                // the other readers
	Queue  []entry `json:"queue,omitempty"`  // in order of arrival
}

// entry is a stored request.
type entry struct {
	ID      string        `json:"id"`
	Label   string        `json:"label,omitempty"`
	TTL     time.Duration `json:"ttl_ns"`
	Mailbox string        `json:"mailbox,omitempty"` // the file name of the requester's mailbox
	Shared  bool          `json:"-"`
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
	packed, err := s.packed()
	if err != nil {
		return nil, err
	}
	body, err := json.Marshal(packed)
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
	if err := s.unpack(); err != nil {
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

// loadHolder reads a state file only as far as its holder, so its cost does not depend on the queue.
// It cannot verify the checksum, so the result is only a hint. After any failure it has no holder.
func loadHolder(path, key string) *state {
	s := &state{Key: key}
	file, err := openFile(path, os.O_RDONLY, 0)
	if err != nil {
		return s
	}
	defer file.Close()
	text := bufio.NewReaderSize(file, 512)
	if _, err := text.ReadSlice('\n'); err != nil {
		return s
	}
	body := json.NewDecoder(text)
	for _, want := range []json.Token{json.Delim('{'), "key", key, "holder"} {
		if got, _ := body.Token(); got != want {
			return s
		}
	}
	if body.Decode(&s.Holder) != nil || s.unpack() != nil {
		s.setGrants(nil)
	}
	return s
}

func (s *state) heldAt(now time.Duration) bool { return s.Holder != nil && s.Holder.Until > now }

func (s *state) heldBy(id string) bool { return s.grantOf(id) != nil }

// grantOf returns the grant of a request, which may have expired, or nil.
func (s *state) grantOf(id string) *grant {
	if s.Holder != nil && s.Holder.ID == id {
		return s.Holder
	}
	if i := slices.IndexFunc(s.Others, func(g grant) bool { return g.ID == id }); i >= 0 {
		return &s.Others[i]
	}
	return nil
}

// index returns a request's index in the queue, or -1.
func (s *state) index(id string) int {
	return slices.IndexFunc(s.Queue, func(e entry) bool { return e.ID == id })
}

func (s *state) heldError(now time.Duration) *locker.HeldError {
	return &locker.HeldError{Key: s.Key, Holder: s.Holder.Label, Remaining: max(s.Holder.Until-now, 0)}
}
