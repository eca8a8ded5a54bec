package topology

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/redisbackend/internal/script"
	"github.com/locker/locker/redisbackend/internal/transport"
)

const (
	// vouchTime is how long the other servers' word for a primary lasts. They take longer to replace it.
	vouchTime = time.Second
	// vouchReserve is how much of that must be left for a call to rely on it, because the call may be queued.
	vouchReserve = vouchTime / 4
	// briefWait is how long replicas get to confirm a write while the other servers can be asked instead.
	briefWait = 100 * time.Millisecond
)

// A witness decides whether a write counts. A primary that was replaced without its knowledge goes on
// granting and renewing locks. So a write counts only with evidence that this has not happened:
//
//   - All of the primary's replicas have confirmed it. A replica that was promoted confirms nothing.
//   - Or the servers that decide on a failover vouch for the primary, at about the time of the write.
//
// Either is enough, so that a replica or those servers can fail. While their word lasts, calls do not
// wait for replicas.
type witness struct {
	gate   *backend.Gate
	others string                      // the servers that vouch, for errors
	ask    func(context.Context) error // asks them, and calls vouch for each primary that they name

	mu      sync.Mutex
	vouched map[string]time.Time // by address: until when its writes count
	asked   time.Time            // when the latest inquiry began
	pending chan struct{}        // closed at the end of that inquiry; nil after it
	settled time.Time            // when the latest inquiry began that has ended
	failure error                // of that inquiry
}

func newWitness(gate *backend.Gate, others string, ask func(context.Context) error) *witness {
	return &witness{gate: gate, others: others, ask: ask, vouched: make(map[string]time.Time)}
}

// vouch makes the writes count that are sent to a primary before until.
func (w *witness) vouch(addr string, until time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if until.After(w.vouched[addr]) {
		w.vouched[addr] = until
	}
	for other, end := range w.vouched {
		if time.Since(end) > time.Minute { // no write is still in flight
			delete(w.vouched, other)
		}
	}
}

// plan returns what a write must ask of the primary at addr, which is believed to have that many replicas.
func (w *witness) plan(addr string, replicas int) script.Confirmation {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case time.Until(w.vouched[addr]) > vouchReserve:
		return script.Confirmation{}
	case w.vouched[addr].Before(w.settled): // they have not vouched, so only the replicas can help, and one may have come back
		return script.Confirmation{Replicas: max(1, replicas), Within: transport.ReplicaTimeout}
	}
	return script.Confirmation{Replicas: replicas, Within: briefWait}
}

// verify fails the result of a call on the primary at addr, if that was a write which does not count.
// It only marks a refusal.
func (w *witness) verify(ctx context.Context, addr string, res *transport.Result) {
	if res.Status == script.Held || res.Status == script.Queued {
		res.Unvouched = !w.hasVouched(addr, res.Sent)
	}
	if res.Err != nil || res.Unconfirmed == nil {
		return
	}
	err := w.await(ctx, addr, res.Sent)
	if err == nil {
		return
	}
	res.InDoubt = true
	callerWasImpatient := ctx.Err() != nil && time.Since(res.Sent) < vouchTime
	if callerWasImpatient {
		res.Err = ctx.Err()
		return
	}
	res.Err = backend.Unavailable(fmt.Errorf("the primary may have been replaced: %s, and %s do not vouch for it: %s",
		res.Unconfirmed.Error(), w.others, err.Error())) // neither cause decides about retries
}

func (w *witness) hasVouched(addr string, sent time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return sent.Before(w.vouched[addr])
}

var (
	errNotNamed = errors.New("no majority of them names it")
	errNoReply  = errors.New("they have not replied in time")
)

// await returns nil once the other servers have vouched for a write that was sent to addr.
func (w *witness) await(ctx context.Context, addr string, sent time.Time) error {
	for {
		ended, err := w.consider(addr, sent)
		if ended == nil {
			return err
		}
		select {
		case <-ended:
		case <-ctx.Done():
			return errNoReply
		case <-w.gate.Context().Done():
			return errNoReply
		}
	}
}

// consider returns await's result, or else the end of an inquiry that may decide it.
func (w *witness) consider(addr string, sent time.Time) (ended <-chan struct{}, _ error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case sent.Before(w.vouched[addr]):
		return nil, nil
	case !w.settled.Before(sent):
		return nil, cmp.Or(w.failure, errNotNamed)
	}
	w.inquire()
	return w.pending, nil
}

// refresh asks the other servers in the background, unless they have just been asked.
func (w *witness) refresh() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if time.Since(w.asked) > vouchTime {
		w.inquire()
	}
}

// inquire starts an inquiry, unless one is under way. It requires w.mu.
func (w *witness) inquire() {
	if w.pending != nil {
		return
	}
	w.asked = time.Now()
	w.pending = make(chan struct{})
	w.gate.Go(func(ctx context.Context) {
		err := w.ask(ctx)
		w.mu.Lock()
		defer w.mu.Unlock()
		w.settled = w.asked
		w.failure = err
		close(w.pending)
		w.pending = nil
	})
}
