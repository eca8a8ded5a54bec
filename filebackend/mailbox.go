package filebackend

import (
	"crypto/rand"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/fsnotify/fsnotify"

	"github.com/locker/locker"
)

// mailbox is the file through which other processes notify one Backend. They append the ID of a
// request that was granted or revoked, which wakes only that request. The Backend keeps the file
// locked, so others can tell when it has died.
type mailbox struct {
	dir *directory

	mu       sync.Mutex
	file     *os.File // nil until first use
	watcher  *fsnotify.Watcher
	requests map[string]*addressee
	done     chan struct{} // closed when the watcher's goroutine has ended
	soon     *time.Timer   // starts the watch
	started  chan struct{} // closed when that timer has done so
}

// watchDelay is how long a lock is held before the mailbox is watched for its revocation. Closing a
// watch takes Linux about 10 ms, which would dominate a short-lived process.
const watchDelay = 30 * time.Millisecond

// addressee is a waiter or holder that can be notified.
type addressee struct {
	req      locker.Request
	wake     chan struct{} // capacity 1
	held     bool
	notified bool // possibly before held was set
}

const (
	mailboxPrefix = "m-"
	mailboxLimit  = 1 << 20 // the size at which the owner truncates the file
)

func newMailbox(d *directory) *mailbox {
	return &mailbox{dir: d, requests: make(map[string]*addressee)}
}

// open creates the file if it is missing.
func (m *mailbox) open() (err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for m.file != nil {
		if _, err := os.Stat(m.file.Name()); err == nil {
			return nil
		}
		// The file was deleted. Waiters queued under its name will be skipped, and queue again.
		m.stop()
	}
	m.file, err = m.create()
	return err
}

// listen starts the watch. If the system has no watches left, waiters poll more often instead.
func (m *mailbox) listen() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.file == nil || m.watcher != nil {
		return
	}
	watcher, err := fsnotify.NewWatcher()
	if err != nil {
		return
	}
	if err := watcher.Add(m.file.Name()); err != nil {
		_ = watcher.Close()
		return
	}
	m.watcher, m.done = watcher, make(chan struct{})
	go m.watch(watcher, m.file, m.done)
}

// listenSoon calls listen after watchDelay, unless the mailbox is closed first.
func (m *mailbox) listenSoon() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.watcher != nil || m.soon != nil || m.file == nil {
		return
	}
	started := make(chan struct{})
	m.started = started
	m.soon = time.AfterFunc(watchDelay, func() {
		defer close(started)
		m.listen()
	})
}

// create returns a new, locked file. It starts over if a sweep removes the file before it is
// locked.
func (m *mailbox) create() (*os.File, error) {
	for {
		path := filepath.Join(m.dir.boot, mailboxPrefix+strings.ToLower(rand.Text()))
		file, err := m.dir.create(path, os.O_RDWR|os.O_EXCL)
		if os.IsNotExist(err) {
			if err = m.dir.prepare(); err == nil {
				continue
			}
		}
		if err != nil {
			return nil, err
		}
		locked, err := flock(file)
		if err == nil && locked {
			if _, err = os.Stat(path); err == nil {
				if err = m.dir.removeStaleBoots(); err == nil {
					return file, nil
				}
			}
		}
		_ = file.Close()
		if err != nil && !os.IsNotExist(err) {
			_ = os.Remove(path)
			return nil, err
		}
	}
}

// watch delivers notifications until the watcher is closed.
func (m *mailbox) watch(watcher *fsnotify.Watcher, file *os.File, done chan<- struct{}) {
	defer close(done)
	var rest string
	buffer := make([]byte, 4096)
	for {
		for { // the first pass reads what arrived before the watch began
			n, _ := file.Read(buffer)
			if n == 0 {
				break
			}
			lines := strings.Split(rest+string(buffer[:n]), "\n")
			rest = lines[len(lines)-1]
			for _, id := range lines[:len(lines)-1] {
				m.deliver(id)
			}
		}
		m.truncate(file)
		select {
		case _, ok := <-watcher.Events:
			if !ok {
				return
			}
		case _, ok := <-watcher.Errors: // events may be lost
			if !ok {
				return
			}
			m.deliverAll()
		}
	}
}

// truncate empties a full mailbox. That can drop a concurrent write, so it notifies every request.
func (m *mailbox) truncate(file *os.File) {
	if info, err := file.Stat(); err != nil || info.Size() < mailboxLimit {
		return
	}
	if file.Truncate(0) == nil {
		_, _ = file.Seek(0, 0)
		m.deliverAll()
	}
}

// deliver notifies one request.
func (m *mailbox) deliver(id string) {
	m.mu.Lock()
	a := m.requests[id]
	if a == nil {
		m.mu.Unlock()
		return
	}
	a.notified = true
	select {
	case a.wake <- struct{}{}:
	default:
	}
	held := a.held
	m.mu.Unlock()
	if held {
		m.reportLoss(id, a)
	}
}

func (m *mailbox) deliverAll() {
	m.mu.Lock()
	ids := make([]string, 0, len(m.requests))
	for id := range m.requests {
		ids = append(ids, id)
	}
	m.mu.Unlock()
	for _, id := range ids {
		m.deliver(id)
	}
}

// reportLoss calls the holder's Lost function if the state file shows that it lost the lock.
func (m *mailbox) reportLoss(id string, a *addressee) {
	if a.req.Lost == nil {
		return
	}
	if s, err := load(m.dir.stateFile(a.req.Key), a.req.Key); err != nil || s.heldBy(id) {
		return
	}
	m.mu.Lock()
	current := m.requests[id] == a
	if current {
		delete(m.requests, id)
	}
	m.mu.Unlock()
	if current {
		a.req.Lost(locker.ReasonTaken)
	}
}

func (m *mailbox) add(req locker.Request) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.requests[req.ID] = &addressee{req: req, wake: make(chan struct{}, 1)}
}

func (m *mailbox) remove(id string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.requests, id)
}

// granted records that a request holds its lock, and checks whether it was already revoked.
func (m *mailbox) granted(id string) {
	m.mu.Lock()
	a := m.requests[id]
	if a == nil {
		m.mu.Unlock()
		return
	}
	a.held = true
	notified := a.notified
	if a.req.Lost == nil {
		delete(m.requests, id)
	}
	m.mu.Unlock()
	if a.req.Lost != nil {
		m.listenSoon()
	}
	if notified {
		m.reportLoss(id, a)
	}
}

// wake returns a channel that receives a value when the request is notified.
func (m *mailbox) wake(id string) <-chan struct{} {
	m.mu.Lock()
	defer m.mu.Unlock()
	if a := m.requests[id]; a != nil {
		return a.wake
	}
	return nil
}

// name returns the name of the file, or "" if there is none yet.
func (m *mailbox) name() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.file == nil {
		return ""
	}
	return filepath.Base(m.file.Name())
}

func (m *mailbox) watched() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.watcher != nil
}

// stop ends the watch and removes the file. The caller holds m.mu, which stop releases while it
// waits for the goroutines.
func (m *mailbox) stop() {
	watcher, file, done := m.watcher, m.file, m.done
	m.watcher, m.file, m.done = nil, nil, nil
	var starting chan struct{}
	if m.soon != nil && !m.soon.Stop() {
		starting = m.started
	}
	m.soon = nil
	m.mu.Unlock()
	defer m.mu.Lock()
	if starting != nil {
		<-starting
	}
	if watcher != nil {
		_ = watcher.Close()
		<-done
	}
	if file != nil {
		_ = os.Remove(file.Name())
		_ = file.Close()
	}
}

func (m *mailbox) close() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.stop()
	clear(m.requests)
}
