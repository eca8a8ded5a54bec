package filebackend

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/fsnotify/fsnotify"
)

const (
	mailboxPrefix = "m-"
	mailboxLimit  = 1 << 20 // the size at which the owner truncates the file

	// watchDelay is how long a mailbox stays unwatched unless a request waits. Closing a watch takes
	// Linux about 10 ms, which would dominate a short-lived process.
	watchDelay = 30 * time.Millisecond
	// pollUnwatched is how often a mailbox is read while the system has no file watches left.
	pollUnwatched = 50 * time.Millisecond
)

// newWatcher is replaced by tests.
var newWatcher = fsnotify.NewWatcher

// mailbox is the file through which other processes notify one Backend. They append the ID of a
// request that was granted or revoked. The Backend keeps the file locked, so others can tell when
// it has died. One goroutine reads it.
type mailbox struct {
	file    *os.File
	to      recipient
	urgent  chan struct{} // cuts watchDelay short
	cancel  context.CancelFunc
	done    chan struct{}
	partial []byte // a line that is not complete yet
}

// A recipient handles the notifications of a mailbox.
type recipient interface {
	deliver(ctx context.Context, id string)
	// deliverAll is called when notifications may have been lost.
	deliverAll(ctx context.Context)
}

// openMailbox creates a mailbox and starts to read it.
func openMailbox(d *directory, to recipient) (*mailbox, error) {
	file, err := d.createMailboxFile()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	m := &mailbox{file: file, to: to, urgent: make(chan struct{}, 1), cancel: cancel, done: make(chan struct{})}
	go m.run(ctx)
	if err := d.removeStaleBoots(); err != nil {
		m.close()
		return nil, err
	}
	return m, nil
}

// createMailboxFile returns a new, locked file. It starts over if a sweep finds the file before it
// is locked.
func (d *directory) createMailboxFile() (*os.File, error) {
	for {
		path := filepath.Join(d.boot, mailboxPrefix+strings.ToLower(rand.Text()))
		file, err := d.create(path, os.O_RDWR|os.O_EXCL)
		if errors.Is(err, fs.ErrNotExist) {
			if err = d.prepare(); err == nil {
				continue
			}
		}
		if err != nil {
			return nil, err
		}
		locked, err := flock(file)
		if locked && !isMissing(path) {
			return file, nil
		}
		_, _ = file.Close(), os.Remove(path)
		if err != nil {
			return nil, err
		}
	}
}

// run delivers notifications until ctx ends. It polls for as long as it cannot get a watch.
func (m *mailbox) run(ctx context.Context) {
	defer close(m.done)
	for delay := watchDelay; ctx.Err() == nil; delay = pollUnwatched {
		select {
		case <-m.urgent:
		case <-time.NewTimer(delay).C:
		case <-ctx.Done():
			return
		}
		if err := m.watch(ctx); err != nil {
			m.read(ctx)
		}
	}
}

// watch reads the file whenever it changes, until ctx ends.
func (m *mailbox) watch(ctx context.Context) error {
	watcher, err := newWatcher()
	if err != nil {
		return err
	}
	defer watcher.Close()
	if err := watcher.Add(m.file.Name()); err != nil {
		return err
	}
	for {
		m.read(ctx) // the first pass reads what arrived before the watch began
		select {
		case <-watcher.Events:
		case <-watcher.Errors: //nolint:errcheck // events were lost, but the file has every notification
		case <-ctx.Done():
			return nil
		}
	}
}

// read delivers the new lines of the file, and empties the file when it is full.
func (m *mailbox) read(ctx context.Context) {
	added, _ := io.ReadAll(m.file) // after an error, the next call reads the rest
	if len(added) == 0 {
		return
	}
	lines := bytes.Split(append(m.partial, added...), []byte("\n"))
	m.partial = lines[len(lines)-1]
	for _, id := range lines[:len(lines)-1] {
		m.to.deliver(ctx, string(id))
	}
	if size, _ := m.file.Seek(0, io.SeekCurrent); size >= mailboxLimit && m.file.Truncate(0) == nil {
		_, _ = m.file.Seek(0, io.SeekStart)
		m.partial = nil
		m.to.deliverAll(ctx) // truncating can drop a concurrent write
	}
}

// listen starts the watch at once.
func (m *mailbox) listen() { signal(m.urgent) }

// close stops the goroutine and removes the file.
func (m *mailbox) close() {
	m.cancel()
	<-m.done
	_, _ = os.Remove(m.file.Name()), m.file.Close()
}

// signal wakes the receiver of a channel with capacity 1.
func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
