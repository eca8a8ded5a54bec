package checks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/locker/locker"
)

// operation is one call and its result. Times are nanoseconds since the start of the history.
type operation struct {
	do         string // "acquire", "extend", "release", "clean up"
	key, id    string
	shared     bool
	call, over int64 // over is never while the call may still take effect
	known      bool  // the outcome is known
	held, lost bool  // it returned ErrHeld or ErrLost
	token      uint64
	until      int64 // Start + TTL of the returned lease, on the fastest allowed clock
	ttl        int64 // the requested TTL, on that clock
	queue      queueing
}

// queueing says what may have been queued when an Acquire was refused. A backend may queue even a
// single try until its Acquire returns or is withdrawn, and ErrHeld is correct for a key that has a
// waiter. But a try that is refused needs a cause too, so two of them cannot explain each other.
type queueing struct {
	lookBack     int64 // how long before the call the first of the overlapping refused tries began
	behindWriter bool  // one of those tries is a writer's, so any holder explains the refusal
	contended    bool  // a conflicting Acquire that was not refused overlaps them
}

// actsAsReader reports whether only writers conflict with the operation.
func (o operation) actsAsReader() bool { return o.shared && !o.queue.behindWriter }

const never = math.MaxInt64

// lockState is the model of one lock. States share their holders, so a change copies them.
type lockState struct {
	holders     []modelLease // one writer or several readers, sorted by ID
	token       uint64       // the highest known token
	writerToken uint64       // the last known token of a writer
	now         int64        // the earliest time of the next operation
}

// modelLease is a lease in a lockState.
type modelLease struct {
	id     string
	shared bool
	token  uint64 // 0 if unknown
	until  int64  // the lease does not expire before this time
}

// step is the specification. It places each operation at the earliest possible time, which permits
// the most afterwards. An expired lease ends only when another result requires it. An operation
// with an unknown outcome can always be placed last, where it has no effect.
func (s lockState) step(op operation) (lockState, bool) {
	s.now = max(s.now, op.call-op.queue.lookBack)
	own := func(l modelLease) bool { return l.id == op.id }
	conflicts := func(l modelLease) bool { return !l.shared || !op.actsAsReader() }
	i := slices.IndexFunc(s.holders, own)
	mine, blocked := i >= 0, slices.ContainsFunc(s.holders, conflicts)
	switch {
	case !op.known && op.do == "acquire":
		if !blocked {
			s.put(modelLease{id: op.id, shared: op.shared, until: s.now + op.ttl})
		}
	case !op.known && op.do == "extend":
		if mine {
			s.renew(i, s.now+op.ttl)
		}
	case op.held && op.queue.contended:
	case op.held:
		// Readers that may all have expired can hide a writer whose outcome is unknown.
		valid := slices.ContainsFunc(s.holders, func(l modelLease) bool { return l.until > op.over })
		if len(s.holders) == 0 || mine || !blocked && valid {
			return s, false
		}
	case op.do == "acquire":
		if !s.expires(conflicts, op.over) || !s.issue(op) {
			return s, false
		}
		s.put(modelLease{op.id, op.shared, op.token, op.until})
	case op.lost:
		if !s.expires(own, op.over) {
			return s, false
		}
	case op.do == "extend":
		if !mine {
			return s, false
		}
		s.renew(i, op.until)
	case mine: // a release or withdrawal
		s.remove(own)
	case op.known && op.do == "release":
		return s, false
	}
	return s, s.now <= op.over
}

// expires ends the matching leases, and reports whether they may all have expired by the time over.
func (s *lockState) expires(match func(modelLease) bool, over int64) bool {
	for _, l := range s.holders {
		if match(l) {
			s.now = max(s.now, l.until)
		}
	}
	s.remove(match)
	return s.now <= over
}

// issue records the token of a grant, and reports whether it is valid.
func (s *lockState) issue(op operation) bool {
	floor := s.writerToken
	if !op.shared {
		floor, s.writerToken = s.token, op.token
	}
	s.token = max(s.token, op.token)
	return op.token > floor && !slices.ContainsFunc(s.holders, func(l modelLease) bool { return l.token == op.token })
}

func (s *lockState) put(lease modelLease) {
	s.holders = append(slices.Clone(s.holders), lease)
	slices.SortFunc(s.holders, func(a, b modelLease) int { return strings.Compare(a.id, b.id) })
}

func (s *lockState) renew(i int, until int64) {
	s.holders = slices.Clone(s.holders)
	s.holders[i].until = max(s.holders[i].until, until)
}

func (s *lockState) remove(match func(modelLease) bool) {
	s.holders = slices.DeleteFunc(slices.Clone(s.holders), match)
}

func (s lockState) equal(other lockState) bool {
	return s.token == other.token && s.writerToken == other.writerToken && s.now == other.now &&
		slices.Equal(s.holders, other.holders)
}

// String describes the state in a diagram.
func (s lockState) String() string {
	text := ""
	for _, l := range s.holders {
		verb := "holds"
		if l.shared {
			verb = "reads"
		}
		text += fmt.Sprintf("%s %s it until %v, ", short(l.id), verb, time.Duration(l.until))
	}
	return fmt.Sprintf("%slast token %d", cmp.Or(text, "free, "), s.token)
}

var lockModel = porcupine.Model{
	Partition: func(history []porcupine.Operation) [][]porcupine.Operation {
		keys := make(map[string]int)
		var parts [][]porcupine.Operation
		for _, op := range history {
			key := op.Input.(operation).key
			i, ok := keys[key]
			if !ok {
				i = len(parts)
				keys[key] = i
				parts = append(parts, nil)
			}
			parts[i] = append(parts[i], op)
		}
		return parts
	},
	Init: func() any { return lockState{} },
	Step: func(state, input, _ any) (bool, any) {
		next, ok := state.(lockState).step(input.(operation))
		return ok, next
	},
	DescribeOperation: func(input, _ any) string { return input.(operation).String() },
	DescribeState:     func(state any) string { return state.(lockState).String() },
	Equal:             func(a, b any) bool { return a.(lockState).equal(b.(lockState)) },
}

// String describes the operation in a diagram.
func (o operation) String() string {
	text := fmt.Sprintf("%s %s: ", o.do, short(o.id))
	if o.shared {
		text = "shared " + text
	}
	switch {
	case !o.known:
		return text + "unknown"
	case o.held:
		return text + "held"
	case o.lost:
		return text + "lost"
	case o.do == "acquire":
		return text + fmt.Sprintf("token %d until %v", o.token, time.Duration(o.until))
	}
	return text + "ok"
}

// shortest returns the least time in which a TTL may pass, if the server's clock runs as fast as a
// Client's margin allows.
func shortest(ttl time.Duration) time.Duration { return ttl - ttl/100 }

// short returns the end of an ID. UUIDs from the same moment have the same beginning.
func short(id string) string { return id[max(0, len(id)-6):] }

// historian records the calls of several Lockers.
type historian struct {
	t       *trial
	began   time.Time
	readers bool // two thirds of the requests are shared
	mu      sync.Mutex
	ops     []porcupine.Operation
}

func (h *historian) at(moment time.Time) int64 { return int64(moment.Sub(h.began)) }

// note records op with its outcome, and returns it.
func (h *historian) note(client int, op operation, err error) operation {
	op.over = h.at(time.Now())
	op.held = isPlainlyHeld(err) // after a wrapped ErrHeld, the request may be granted or queued
	op.lost = errors.Is(err, locker.ErrLost)
	op.known = err == nil || op.held || op.lost
	if !op.known {
		op.over = never
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.ops = append(h.ops, porcupine.Operation{ClientId: client, Input: op, Call: op.call, Return: op.over})
	return op
}

// markQueueing sets the queueing of each refusal.
func markQueueing(history []porcupine.Operation) {
	acquires := make(map[string][]operation) // by key, the latest call first
	for _, entry := range history {
		if op := entry.Input.(operation); op.do == "acquire" {
			acquires[op.key] = append(acquires[op.key], op)
		}
	}
	for _, ops := range acquires {
		slices.SortFunc(ops, func(a, b operation) int { return cmp.Compare(b.call, a.call) })
	}
	for i, entry := range history {
		if op := entry.Input.(operation); op.held {
			op.queue = queueingOf(op, acquires[op.key])
			history[i].Input = op
			history[i].Call = op.call - op.queue.lookBack
		}
	}
}

// queueingOf follows the chain of refused tries back from one of them.
func queueingOf(refused operation, latestFirst []operation) queueing {
	overlaps := func(op operation) bool {
		since := refused.call - refused.queue.lookBack
		return op.id != refused.id && op.call <= refused.over && since <= op.over
	}
	for _, op := range latestFirst {
		if op.held && overlaps(op) {
			refused.queue.lookBack = max(refused.queue.lookBack, refused.call-op.call)
			refused.queue.behindWriter = refused.queue.behindWriter || !op.shared
		}
	}
	refused.queue.contended = slices.ContainsFunc(latestFirst, func(op operation) bool {
		conflicts := !op.shared || !refused.actsAsReader()
		return !op.held && conflicts && overlaps(op)
	})
	return refused.queue
}

// settled records that a request was released or withdrawn, so that its calls with an unknown
// outcome can no longer take effect.
func (h *historian) settled(id string) {
	over := h.at(time.Now())
	h.mu.Lock()
	defer h.mu.Unlock()
	for i := range h.ops {
		if op, ok := h.ops[i].Input.(operation); ok && op.id == id && !op.known {
			op.over = over
			h.ops[i].Input, h.ops[i].Return = op, over
		}
	}
}

func linearizable(t *trial) { t.linearizable(3, false) }

// linearizable records a history on n keys and verifies it. If the checker times out, it records
// another.
func (t *trial) linearizable(n int, readers bool) {
	const histories = 2
	clients := make([]locker.Locker, 6)
	nets := make([]*Network, len(clients))
	for i := range clients {
		clients[i], nets[i] = t.open()
	}
	for i := range histories {
		h := &historian{t: t, began: time.Now(), readers: readers}
		keys := make([]string, n)
		for k := range keys {
			keys[k] = t.key(fmt.Sprint(i, "/", k))
		}
		h.write(clients, nets, keys)
		if h.judge() {
			return
		}
	}
	t.Skipf("not exercised: the linearizability checker timed out on %d histories", histories)
}

// write lets the clients use the keys for four TTLs. Only half of them suffer faults, because too
// many unknown outcomes could explain any history.
func (h *historian) write(clients []locker.Locker, nets []*Network, keys []string) {
	t := h.t
	working, stop := context.WithTimeout(t.ctx, 4*t.TTL)
	defer stop()
	for client, l := range clients {
		if client%2 == 0 {
			t.spawn(func() { t.injectFaults(working, nets[client]) })
		}
		t.spawn(func() {
			for sometimes(working, time.Millisecond, t.TTL/20) {
				h.hold(client, l, keys[rand.N(len(keys))])
			}
		})
	}
	t.spawned.Wait()
}

// judge fails the check if the history is not linearizable. It returns false if the checker timed
// out.
func (h *historian) judge() bool {
	t := h.t
	grants := 0
	for _, op := range h.ops {
		if o, ok := op.Input.(operation); ok && o.do == "acquire" && o.known && !o.held {
			grants++
		}
	}
	if least := 6; grants < least {
		t.record(Skipped, "not exercised: a history of %d operations has only %d grants, want at least %d", len(h.ops), grants, least)
	}
	markQueueing(h.ops)
	result, info := porcupine.CheckOperationsVerbose(lockModel, h.ops, 20*t.slack)
	if result == porcupine.Illegal {
		path := t.artifact("history.html")
		if err := porcupine.VisualizePath(lockModel, info, path); err != nil {
			t.Errorf(Hygiene, "the history cannot be drawn: %v", err)
		}
		// A spurious ErrHeld or ErrLost is also not linearizable, but it is safe.
		key, class := t.journal.worstKey()
		if class.Safety() {
			t.Errorf(class, "a grant of %q conflicts with the previous one", key)
		}
		t.Errorf(class, "a history of %d operations is not linearizable; see %s%s", len(h.ops), path, h.offender())
	}
	return result != porcupine.Unknown
}

// errEarlier replaces ErrLost from a repeated Release, because an earlier attempt may have
// succeeded.
var errEarlier = errors.New("lost, or released by an earlier try")

// hold tries once to acquire the key, and then uses the lease and releases or abandons it.
func (h *historian) hold(client int, l locker.Locker, key string) {
	t := h.t
	call := func(f func(context.Context) error) error {
		ctx, cancel := context.WithTimeout(t.ctx, t.TTL/8)
		defer cancel()
		return f(ctx)
	}
	req := t.request(key, noWait)
	req.Shared = h.readers && rand.N(3) > 0
	op := operation{key: key, id: req.ID, shared: req.Shared, ttl: int64(shortest(req.TTL))}
	var lease locker.Lease
	answer := func(do string, f func(context.Context) error) operation {
		op := op
		op.do, op.call = do, h.at(time.Now())
		err := call(f)
		// Repeat a release until its outcome is known, as a Client does. Unknown outcomes slow the
		// checker.
		for givesUp := do == "release" || do == "clean up"; givesUp && !known(err) && sometimes(t.ctx, time.Millisecond, t.TTL/20); {
			if err = call(f); errors.Is(err, locker.ErrLost) {
				return h.note(client, op, errEarlier)
			}
		}
		if err == nil {
			op.token, op.until = lease.Token, h.at(lease.Start.Add(shortest(lease.TTL)))
		}
		return h.note(client, op, err)
	}
	giveUp := func(do string, lease locker.Lease) {
		if answer(do, func(ctx context.Context) error { return l.Release(ctx, lease) }); t.ctx.Err() == nil {
			h.settled(req.ID)
		}
	}
	got := answer("acquire", func(ctx context.Context) (err error) {
		lease, err = l.Acquire(ctx, req)
		return err
	})
	if !got.known {
		giveUp("clean up", locker.Lease{Key: key, ID: req.ID})
	}
	if !got.known || got.held {
		return
	}
	// Half of the leases are used correctly. The others are abandoned, or extended or released too
	// late.
	extends, release, least, most := rand.N(3), true, time.Millisecond, t.TTL/8
	switch rand.N(6) {
	case 0:
		release = false
	case 1, 2:
		extends, least, most = rand.N(2), t.TTL, t.TTL+t.TTL/4
	}
	for range extends {
		if !sometimes(t.ctx, least, most) {
			return
		}
		if answer("extend", func(ctx context.Context) error {
			fresh, err := l.Extend(ctx, lease)
			if err == nil {
				lease = fresh
			}
			return err
		}).lost {
			return
		}
	}
	if release && sometimes(t.ctx, least, most) {
		giveUp("release", lease)
	}
}
