//go:build unix

package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/locker/locker/internal/clock"
)

// event is one line of a history, and a worker's message to the parent process. Times count from
// the start of the run, on a clock that all processes of the host share.
type event struct {
	At     time.Duration `json:"at"`
	Kind   string        `json:"kind"`
	Worker int           `json:"worker"` // 0 is the nemesis and the servers
	Life   int           `json:"life,omitempty"`
	Lock   int           `json:"lock,omitempty"` // numbers the locks of one process
	Key    string        `json:"key,omitempty"`
	Token  uint64        `json:"token,omitempty"`
	Shared bool          `json:"shared,omitempty"` // the lock is a reader's
	Call   time.Duration `json:"call,omitempty"`   // when the lock was requested
	Until  time.Duration `json:"until,omitempty"`  // the lock's deadline
	Text   string        `json:"text,omitempty"`   // the fault, or the result of a call

	Ask     int      `json:"ask,omitempty"`     // look, write: matches the reply to the request
	Seen    versions `json:"seen,omitzero"`     // write: the versions that were read
	Refused bool     `json:"refused,omitempty"` // write: the guard rejected it
	Sure    bool     `json:"sure,omitempty"`    // believed: the lock was still valid after the write
	Left    int      `json:"left,omitempty"`    // bye: open connections; Key names a lock that failed, and Token is set if it was lost

	Slow time.Duration `json:"slow,omitempty"` // told: how long the process was stalled
}

// The kinds of events.
const (
	kindReady      = "ready"    // a worker has connected
	kindAcquired   = "acquired" // it starts to rely on a lock
	kindRenewed    = "renewed"  // it reports the current deadline
	kindHandedOver = "handover" // it has detached and attached the lock
	kindTold       = "told"     // it has learned that the lock is lost
	kindLook       = "look"     // it reads the registers
	kindWrite      = "write"    // it writes to them
	kindBelieved   = "believed" // it stopped relying on the lock at At
	kindReleased   = "released" // Release has returned
	kindFailed     = "failed"   // Acquire has failed
	kindFault      = "fault"    // a fault starts or ends
	kindHeal       = "heal"     // all faults have ended
	kindProgress   = "progress" // every worker and every key has had a grant since then
	kindEnded      = "ended"    // a process has exited
	kindBye        = "bye"      // a worker has closed everything
	kindVerdict    = "verdict"
)

// endOf is the prefix of the Text that marks the end of a fault.
const endOf = "end of "

// leaderStops is the prefix of the Text that marks a pause of the cluster's leader. The text of the
// pause follows.
const leaderStops = "leader paused: "

// versions holds the versions of a key's two registers.
type versions struct {
	Guarded int `json:"guarded,omitempty"`
	Plain   int `json:"plain,omitempty"`
}

// now returns the time since epoch on the clock that all processes share.
func now(epoch time.Duration) time.Duration { return clock.System().Now().Boot - epoch }

// seconds formats a time for people.
func seconds(d time.Duration) string { return fmt.Sprintf("%.6f s", d.Seconds()) }

// String formats the event on one line.
func (e event) String() string {
	who := fmt.Sprintf("worker %d", e.Worker)
	if e.Worker == 0 {
		who = "nemesis"
	}
	text := fmt.Sprintf("%-12s  %-9s %-8s", seconds(e.At), who, e.Kind)
	if e.Key != "" {
		text += fmt.Sprintf(" %s token %d", e.Key, e.Token)
	}
	if e.Shared {
		text += " (shared)"
	}
	switch e.Kind {
	case kindAcquired:
		text += fmt.Sprintf(", requested at %s, valid until %s", seconds(e.Call), seconds(e.Until))
	case kindBelieved:
		text += ", no longer in use; deadline " + seconds(e.Until)
	case kindWrite:
		text += fmt.Sprintf(", over version %d (guarded) and %d", e.Seen.Guarded, e.Seen.Plain)
		if e.Refused {
			text += ", rejected by the guard"
		}
	}
	return strings.TrimSpace(text + " " + e.Text)
}

// history is the event log of a run. A separate goroutine writes it, because a disk can stall for
// seconds while workers that hold locks wait for replies.
type history struct {
	file *os.File
	done chan error // the result of write

	mu     sync.Mutex
	more   *sync.Cond
	lines  []byte // not yet written
	closed bool
}

func newHistory(path string) (*history, error) {
	file, err := os.Create(path)
	if err != nil {
		return nil, err
	}
	h := &history{file: file, done: make(chan error, 1)}
	h.more = sync.NewCond(&h.mu)
	go func() { h.done <- h.write() }()
	return h, nil
}

// note queues an event for writing. Write errors are returned by close.
func (h *history) note(e event) {
	line, err := json.Marshal(e)
	if err != nil {
		panic(err) // every field of an event can be encoded
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.lines = append(append(h.lines, line...), '\n')
	h.more.Signal()
}

func (h *history) write() (err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for {
		for len(h.lines) == 0 && !h.closed {
			h.more.Wait()
		}
		lines := h.lines
		if len(lines) == 0 {
			return err
		}
		h.lines = nil
		h.mu.Unlock()
		if err == nil {
			_, err = h.file.Write(lines)
		}
		h.mu.Lock()
	}
}

func (h *history) close() error {
	h.mu.Lock()
	h.closed = true
	h.more.Signal()
	h.mu.Unlock()
	return errors.Join(<-h.done, h.file.Close())
}

// readHistory returns the events between from and to.
func readHistory(path string, from, to time.Duration) (events []event, err error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	for lines := json.NewDecoder(bufio.NewReader(file)); ; {
		var e event
		if err := lines.Decode(&e); errors.Is(err, io.EOF) {
			return events, nil
		} else if err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
		if from <= e.At && e.At <= to {
			events = append(events, e)
		}
	}
}
