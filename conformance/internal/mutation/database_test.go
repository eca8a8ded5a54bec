//go:build unix

package mutation

import (
	"bufio"
	"context"
	"io"
	"net"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
)

// database is the server of a casbackend.Store. To save the cost of encoding, a client prepares each
// request as a function, and sends only a line with its number and key. The reply is one byte.
type database struct {
	mu       sync.Mutex // held while a request runs
	prepared []func()
	entries  map[string]casbackend.Entry
	versions int             // issued so far
	floor    uint64          // see casbackend.Deleter
	barred   map[string]bool // request IDs that Grant refuses
}

func newDatabase() *database {
	return &database{entries: make(map[string]casbackend.Entry), barred: make(map[string]bool)}
}

// prepare returns the line that makes the server run a request.
func (db *database) prepare(key string, request func()) (line string) {
	db.mu.Lock()
	defer db.mu.Unlock()
	db.prepared = append(db.prepared, request)
	return strconv.Itoa(len(db.prepared)-1) + " " + strconv.Quote(key) + "\n"
}

func (db *database) serve(l *listener) {
	for {
		conn, err := l.Accept()
		if err != nil {
			return
		}
		go db.serveConn(l.open, conn)
	}
}

func (db *database) serveConn(alive context.Context, conn net.Conn) {
	defer conn.Close()
	for lines := bufio.NewScanner(conn); lines.Scan() && alive.Err() == nil; {
		number, _, _ := strings.Cut(lines.Text(), " ")
		i, err := strconv.Atoi(number)
		if err != nil {
			return
		}
		db.mu.Lock()
		db.prepared[i]()
		db.mu.Unlock()
		if _, err := io.WriteString(conn, "\n"); err != nil {
			return
		}
	}
}

// get is casbackend.Store.Get. The caller holds db.mu.
func (db *database) get(key string) casbackend.Entry {
	e, ok := db.entries[key]
	if !ok {
		e.Token = db.floor
	}
	e.Now = time.Now()
	return e
}

// put is casbackend.Store.Put, but returns an empty version for a conflict. The caller holds db.mu.
func (db *database) put(key string, old casbackend.Version, rec casbackend.Record) casbackend.Version {
	if db.entries[key].Version != old || old == "" && rec.Token <= db.floor {
		return ""
	}
	db.versions++
	version := casbackend.Version(strconv.Itoa(db.versions))
	db.entries[key] = casbackend.Entry{Record: rec, Key: key, Version: version, Written: time.Now()}
	return version
}

// find returns the entries that match. The caller holds db.mu.
func (db *database) find(match func(casbackend.Entry) bool) (found []casbackend.Entry) {
	for key := range db.entries {
		if e := db.get(key); match(e) {
			found = append(found, e)
		}
	}
	return found
}

// remove deletes a record if it has the version. The caller holds db.mu.
func (db *database) remove(key string, version casbackend.Version) {
	if db.entries[key].Version == version {
		delete(db.entries, key)
	}
}

// expire frees a key as an operator would.
func (db *database) expire(_ context.Context, lease locker.Lease) error {
	db.mu.Lock()
	defer db.mu.Unlock()
	e := db.get(lease.Key)
	db.put(lease.Key, e.Version, casbackend.Record{Token: e.Token})
	return nil
}

func (db *database) seedToken(_ context.Context, key string, token uint64) error {
	db.mu.Lock()
	defer db.mu.Unlock()
	db.put(key, db.get(key).Version, casbackend.Record{Token: token})
	return nil
}

func (db *database) wipe() {
	db.mu.Lock()
	defer db.mu.Unlock()
	clear(db.entries)
	db.floor = 0
}

// expiredFor returns how long ago an entry's lease ended. It is negative if the key is held.
func expiredFor(e casbackend.Entry) time.Duration {
	return e.Now.Sub(e.Written.Add(e.TTL))
}
