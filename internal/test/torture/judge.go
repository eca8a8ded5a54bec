//go:build unix

package main

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/locker/locker"
)

// judge checks each event against the guarantees as it arrives.
type judge struct {
	caps    locker.Capabilities
	cluster bool // the servers can fail over, and keep what they have acknowledged
	keeps   bool // a restart of the single server gives no key two holders, whatever Capabilities say
	ttl     time.Duration
	memory  time.Duration // how long an ended lock is remembered; longer than any pause of a process
	guard   locker.Guard

	keys      map[string]*keyState
	open      map[hold]*belief
	evictions []eviction
	stops     map[int]eviction // the last pause of each worker

	// For the progress check: when the faults last ended (0 if never), when each live worker
	// connected, and the first grant since then for each key and each worker.
	healed time.Duration
	ready  map[string]time.Duration
	first  map[string]time.Duration

	locks, reads, handovers, lost, writes, refused, overwritten, excused int
}

// hold identifies one lock of one worker process.
type hold struct{ worker, life, lock int }

// belief is the interval in which a worker relied on a lock.
type belief struct {
	hold
	key            string
	token          uint64
	shared         bool
	call, from, to time.Duration // the earliest possible time of the grant, and the interval
	until          time.Duration // the last reported deadline
	wrote, over    int           // the versions of the plain register that it wrote and had read
	sure           bool          // the lock was still valid after that write
	refused        bool          // the guard rejected the write
}

// excludes reports whether two locks on one key must not overlap.
func (b *belief) excludes(other *belief) bool { return !b.shared || !other.shared }

// keyState is the judge's state for one key.
type keyState struct {
	recent []*belief // the locks that are still remembered
	token  uint64    // the highest token among the forgotten locks
	writer uint64    // the same among writers
	versions
}

// eviction is an interval in which a worker's locks may have been freed early. Worker 0 means all.
type eviction struct {
	worker   int
	from, to time.Duration
	by       string // the fault
}

// violation is a broken guarantee.
type violation struct {
	Kind     string // "overlap", "late", "token", "guard", "register", "progress", "renewal", "leak", "crash", "refusal"
	Text     string
	Key      string // "" if no key is involved
	From, To time.Duration
	Holds    []hold // the locks involved
}

func (v *violation) Error() string { return v.Kind + ": " + v.Text }

func newJudge(caps locker.Capabilities, ttl time.Duration, cluster, keeps bool) *judge {
	return &judge{
		caps: caps, cluster: cluster, keeps: keeps, ttl: ttl, memory: 20 * ttl,
		keys: make(map[string]*keyState), open: make(map[hold]*belief), stops: make(map[int]eviction), ready: make(map[string]time.Duration),
	}
}

const always = time.Duration(1<<63 - 1)

// hear checks an event. It returns a reply only for a read or write of the registers.
func (j *judge) hear(e event) (answer order, v *violation) {
	b := j.open[hold{e.Worker, e.Life, e.Lock}]
	switch {
	case e.Kind == kindAcquired:
		v = j.acquired(e)
	case e.Kind == kindFault:
		j.fault(e)
	case e.Kind == kindHeal:
		for i := range j.evictions {
			ev, late := &j.evictions[i], time.Duration(0)
			if j.cluster {
				late = j.ttl // a resumed leader first works through its backlog
			}
			ev.to = min(ev.to, e.At+late)
		}
		j.healed, j.first = e.At, make(map[string]time.Duration)
	case e.Kind == kindReady:
		j.ready[workerName(e.Worker)] = e.At
	case e.Kind == kindEnded:
		delete(j.ready, workerName(e.Worker))
	case b == nil:
	case e.Kind == kindRenewed:
		b.until = e.Until
	case e.Kind == kindHandedOver:
		j.handovers++
	case e.Kind == kindTold:
		v = j.told(b, e)
	case e.Kind == kindLook || e.Kind == kindWrite:
		return j.register(b, e)
	case e.Kind == kindBelieved:
		b.to, b.until, b.sure = e.At, e.Until, e.Sure
		if e.Text != "" {
			j.lost++
		}
		v = j.ended(b)
	}
	return answer, v
}

// tardy is how long after its deadline a worker may learn of a loss, not counting scheduling
// stalls. The worst seen in an hour on a machine with five times more load than CPU was 15 ms.
const tardy = 100 * time.Millisecond

// told checks that a worker learned of a loss by the deadline, unless its process could not run.
func (j *judge) told(b *belief, e event) *violation {
	stop, stopped := j.stops[e.Worker]
	if late := e.At - e.Until - e.Slow; late > tardy && (!stopped || stop.to < e.Until || stop.from > e.At) {
		v := about("late", b, b, "worker %d learned %v after the deadline that it had lost %s (token %d)", b.worker, late, b.key, b.token)
		v.To = e.At
		return v
	}
	return nil
}

// fault records when Capabilities.EarlyFree allows locks to be freed early. A reset affects the
// locks of one worker. A restart that loses data affects all locks granted before it. In a cluster,
// only a paused leader counts, until shortly after it resumes.
func (j *judge) fault(e event) {
	names := func(what locker.EarlyFree) bool { return j.caps.EarlyFree&what != 0 }
	fault, _, _ := strings.Cut(e.Text, " ")
	stops := fault == "crash" || fault == "restart"
	switch {
	case e.Text == "stop":
		j.stops[e.Worker] = eviction{e.Worker, e.At, always, e.Text}
	case e.Text == endOf+"stop":
		j.stops[e.Worker] = eviction{e.Worker, j.stops[e.Worker].from, e.At, e.Text}
	case e.Worker > 0 && fault == "reset" && names(locker.EarlyFreeDisconnect): // reported just before it happens
		j.evictions = append(j.evictions, eviction{e.Worker, e.At, e.At + j.ttl/10, e.Text})
	case stops && !j.cluster && !j.keeps && names(locker.EarlyFreeRestart):
		j.evictions = append(j.evictions, eviction{0, e.At, always, e.Text})
	case strings.HasPrefix(e.Text, leaderStops) && names(locker.EarlyFreeFailover):
		j.evictions = append(j.evictions, eviction{0, e.At, always, e.Text[len(leaderStops):]})
	case strings.HasPrefix(e.Text, endOf):
		over := e.At
		if j.cluster {
			over += j.ttl
		}
		for i := range j.evictions {
			if ev := &j.evictions[i]; ev.by == e.Text[len(endOf):] {
				ev.to = min(ev.to, over)
			}
		}
	}
}

// acquired starts a belief and checks its token. Grants are ordered by when they were reported: the
// reply to a grant can follow the reply to a later one only if the lock was freed early.
func (j *judge) acquired(e event) *violation {
	j.locks++
	served := []string{workerName(e.Worker), e.Key}
	if e.Shared {
		j.reads++
		served = served[:1] // a key makes progress only with a writer: a stuck reader would admit other readers
	}
	for _, name := range served {
		if j.first[name] == 0 && j.healed > 0 && e.At >= j.healed {
			j.first[name] = e.At
		}
	}
	// The deadline counts from before the successful request, so it shows that a long wait was not
	// granted at its start.
	call := max(e.Call, min(e.Until-j.ttl, e.At))
	b := &belief{hold: hold{e.Worker, e.Life, e.Lock}, key: e.Key, token: e.Token, shared: e.Shared, call: call, from: e.At, to: always, until: e.Until}
	key := j.keys[e.Key]
	if key == nil {
		key = new(keyState)
		j.keys[e.Key] = key
	}
	j.forget(key, e.At)
	for _, a := range key.recent {
		early, late := a, b
		if b.from < a.from {
			early, late = b, a
		}
		ordered := early.from <= late.call || late.from < late.until && !j.evicted(late, late.call, late.from)
		if early.token == late.token || ordered && a.excludes(b) && early.token > late.token {
			return about("token", early, late, "tokens of %s did not increase: worker %d got %d, then worker %d got %d",
				b.key, early.worker, early.token, late.worker, late.token)
		}
	}
	floor := key.token
	if b.shared {
		floor = key.writer
	}
	if b.token <= floor {
		return about("token", b, b, "tokens of %s did not increase: worker %d got %d long after %d was issued", b.key, b.worker, b.token, floor)
	}
	key.recent = append(key.recent, b)
	j.open[b.hold] = b
	return nil
}

func workerName(i int) string { return fmt.Sprint("worker ", i) }

// startTimeout is how long a worker may take to start.
const startTimeout = 20 * time.Second

// waiting returns a key or worker that has had no grant since the faults ended or the worker
// started, or "" if there is none. late reports that it has missed the bound. slowest is the
// longest time that any of them took.
func (j *judge) waiting(keys []string, workers int, bound, at time.Duration) (who string, late bool, slowest time.Duration) {
	const news = time.Second // allows for events in transit
	look := func(name string, since time.Duration) {
		first := j.first[name]
		slowest = max(slowest, first-since)
		if missing := first == 0; who == "" && missing || !late && (first > since+bound || missing && at > since+bound+news) {
			who, late = name, !missing || at > since+bound+news
		}
	}
	began := always
	for i := range workers {
		name := workerName(i + 1)
		since := max(j.healed, j.ready[name])
		if j.ready[name] == 0 {
			since = j.healed + startTimeout
		}
		began = min(began, since)
		look(name, since)
	}
	for _, key := range keys {
		look(key, began)
	}
	return who, late, slowest
}

// forget drops the locks and faults that are too old to conflict with a new lock.
func (j *judge) forget(key *keyState, at time.Duration) {
	if len(key.recent) == 0 || key.recent[0].from > at-2*j.memory {
		return
	}
	key.recent = slices.DeleteFunc(key.recent, func(b *belief) bool {
		old := b.to < at-j.memory
		if old {
			key.token = max(key.token, b.token)
		}
		if old && !b.shared {
			key.writer = max(key.writer, b.token)
		}
		return old
	})
	j.evictions = slices.DeleteFunc(j.evictions, func(e eviction) bool { return e.to < at-2*j.memory })
}

// register reads or writes both registers of a key. A read raises the guard's token as a write
// does, so no write can replace a version that its worker has not read.
func (j *judge) register(b *belief, e event) (answer order, v *violation) {
	key := j.keys[e.Key]
	answer = order{Do: doAnswer, Ask: e.Ask}
	answer.Refused = j.guard.Do(e.Key, b.token, func() error {
		if e.Kind != kindWrite {
			return nil
		}
		if e.Seen.Guarded != key.Guarded {
			v = about("guard", b, b, "the guard of %s let worker %d (token %d) write version %d over version %d, which it had not seen",
				e.Key, e.Worker, b.token, e.Seen.Guarded+1, key.Guarded)
			v.To = e.At
		}
		key.Guarded++
		j.writes++
		return nil
	}) != nil
	if e.Kind == kindWrite {
		if b.refused = answer.Refused; b.refused {
			j.refused++
		}
		if e.Seen.Plain != key.Plain {
			j.overwritten++
		}
		key.Plain++
		b.wrote, b.over = key.Plain, e.Seen.Plain
	}
	answer.Seen = key.versions
	return answer, v
}

// gone ends the beliefs of a process that exited at the given time.
func (j *judge) gone(worker, life int, at time.Duration) (v *violation) {
	for h, b := range j.open {
		if h.worker == worker && h.life == life {
			b.to = min(at, b.until)
			if found := j.ended(b); v == nil {
				v = found
			}
		}
	}
	return v
}

// ended checks a finished belief against the other finished ones for overlaps and lost updates. It
// also checks that the guard did not reject a valid holder.
func (j *judge) ended(b *belief) *violation {
	delete(j.open, b.hold)
	for _, a := range j.keys[b.key].recent {
		if a == b || !a.excludes(b) || j.open[a.hold] != nil {
			continue
		}
		early, late := a, b
		if b.from < a.from {
			early, late = b, a
		}
		var v *violation
		between := func(a, b *belief) bool { return b.over < a.wrote && a.wrote < b.wrote }
		if overlap := min(early.to, late.to) - late.from; overlap > 0 {
			v = about("overlap", early, late, "%s had two holders for %v: worker %d (token %d) until %s, and worker %d (token %d) from %s",
				b.key, overlap, early.worker, early.token, seconds(early.to), late.worker, late.token, seconds(late.from))
		} else if a.sure && b.sure && (between(a, b) || between(b, a)) {
			v = about("register", early, late, "workers %d (token %d) and %d (token %d) wrote to the register of %s under the lock, and one update was lost",
				early.worker, early.token, late.worker, late.token, b.key)
		}
		first := early // the first grant, whose reply may have arrived last
		if late.token < first.token {
			first = late
		}
		switch {
		case v == nil:
		case !j.evicted(first, first.call, late.from):
			return v
		default:
			j.excused++
		}
	}
	if b.refused && b.sure && !j.evicted(b, b.call, b.to) {
		return about("guard", b, b, "the guard of %s rejected worker %d (token %d) while it held the lock", b.key, b.worker, b.token)
	}
	return nil
}

// evicted reports whether a lock may have been freed early between from and to.
func (j *judge) evicted(b *belief, from, to time.Duration) bool {
	return slices.ContainsFunc(j.evictions, func(e eviction) bool {
		return (e.worker == 0 || e.worker == b.worker) && e.to >= from && e.from <= to
	})
}

// about returns a violation that involves two locks of a key. They may be the same lock.
func about(kind string, early, late *belief, format string, args ...any) *violation {
	v := &violation{Kind: kind, Key: late.key, From: early.from, To: late.from, Holds: []hold{early.hold, late.hold}, Text: fmt.Sprintf(format, args...)}
	for _, b := range []*belief{early, late} {
		if b.to != always {
			v.To = max(v.To, b.to)
		}
	}
	return v
}
