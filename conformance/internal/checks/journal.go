package checks

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance/internal/faultnet"
)

// A journal records the calls that a check makes. It supplies the timeline of a failure, and the
// evidence that tells a safety violation from a slow machine. The zero value is ready to use.
type journal struct {
	mu      sync.Mutex
	clients int
	keys    map[string]*keyRecord
	faults  []entry
	lastKey string // of the call that returned last

	violations []violation
	disturbed  sync.Map // set of client numbers
}

// keyRecord is the recent history of one key.
type keyRecord struct {
	entries []entry
	pending map[*entry]bool
	live    liveRequests
	refused bool         // the last Acquire has returned ErrHeld
	renewed locker.Lease // the result of the renewal with the latest Start

	// Only grants that were still valid when Acquire returned them count.
	holders     map[string]holder // by ID: the last writer or the readers, until released or revoked
	writerID    string            // of the last writer
	writerToken uint64
	readerToken uint64 // the highest since the last writer

	violation Class   // what the last grant violated, if anything
	worst     Class   // the worst violation by any grant
	proof     []entry // the entries up to that grant
	last      int     // the client that got the last grant
}

// holder is a lease with the client that got it.
type holder struct {
	lease  locker.Lease
	client int
	shared bool
	since  time.Time // when the call returned
}

// record returns the history of key. The caller holds j.mu.
func (j *journal) record(key string) *keyRecord {
	if j.keys == nil {
		j.keys = make(map[string]*keyRecord)
	}
	if j.keys[key] == nil {
		j.keys[key] = &keyRecord{pending: make(map[*entry]bool), live: make(liveRequests), holders: make(map[string]holder)}
	}
	return j.keys[key]
}

// newClient returns the number by which timelines refer to a new client.
func (j *journal) newClient() int {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.clients++
	return j.clients
}

// begin records the start of a call for the request with the given ID.
func (j *journal) begin(client int, method, key, id string) *entry {
	j.mu.Lock()
	defer j.mu.Unlock()
	e := &entry{client: client, what: method, called: time.Now()}
	k := j.record(key)
	k.pending[e] = true
	if method == methodRelease || method == methodTransfer {
		delete(k.holders, id)
	}
	return e
}

// end records the result of a call.
func (j *journal) end(e *entry, key, id string, lease locker.Lease, err error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	lease.ID, lease.State = id, nil
	e.at, e.lease, e.err = time.Now(), lease, err
	j.lastKey = key
	k := j.record(key)
	delete(k.pending, e)
	k.add(*e)
	k.live.update(e, id)
	if e.what == methodAcquire {
		k.refused = e.refused()
	}
	switch {
	case err == nil && e.what == methodAcquire:
		if previous := k.granted(holder{lease, e.client, e.shared, e.at}, e.at); k.violation != 0 {
			j.violations = append(j.violations, violation{key, k.violation, previous, e.client})
		}
	case err == nil && e.what == methodTransfer:
		j.judgeKept(key, e)
		k.holders[id], k.writerID, k.last = holder{lease: lease, client: e.client, since: e.at}, id, e.client
	case err == nil && e.what == methodExtend:
		if lease.Start.After(k.renewed.Start) {
			k.renewed = lease
		}
		if h, ok := k.holders[id]; !ok {
			j.judgeKept(key, e)
		} else if lease.Start.After(h.lease.Start) {
			h.lease = lease
			k.holders[id] = h
		}
	case errors.Is(err, locker.ErrHeld):
		k.violation = 0
	case err != nil && !errors.Is(err, locker.ErrLost):
		j.disturb(e.client) // A driver may close the connection of an interrupted call.
	}
}

// judgeKept compares the lease from a Transfer or an Extend with those that others had before the call.
// The caller holds j.mu.
func (j *journal) judgeKept(key string, e *entry) {
	k := j.record(key)
	k.violation = 0
	for id, h := range k.holders {
		mayShare := h.shared && e.what == methodExtend // a Lease does not say whether it is a reader
		bothValid := early(h.lease, e.at) > 0 && early(e.lease, e.at) > 0
		if id != e.lease.ID && !mayShare && bothValid && !h.since.After(e.called) {
			k.violation = Exclusion
			k.keepProof()
			j.violations = append(j.violations, violation{key, Exclusion, h.client, e.client})
		}
	}
}

// keepProof saves the timeline if the last violation is the worst so far.
func (k *keyRecord) keepProof() {
	if k.violation > k.worst {
		k.worst, k.proof = k.violation, slices.Clone(k.entries)
	}
}

// granted compares a grant with the earlier ones, and returns the client that it may conflict with.
// The time is read after Acquire has returned, and a lease ends before Release is called, so delays
// can hide an overlap but cannot create one.
func (k *keyRecord) granted(next holder, now time.Time) (previous int) {
	k.violation, previous = 0, k.last
	lease := next.lease
	if early(lease, now) <= 0 {
		return previous // It has already expired, so it may be older than the last grant.
	}
	floor := k.writerToken
	if !next.shared {
		floor = max(floor, k.readerToken)
	}
	if lease.ID != k.writerID && k.last != 0 && lease.Token <= floor {
		k.violation = Fencing
	}
	for id, h := range k.holders {
		if h.shared && next.shared {
			continue
		}
		if id != lease.ID && early(h.lease, now) > 0 {
			k.violation, previous = Exclusion, h.client
		}
		delete(k.holders, id)
	}
	k.keepProof()
	k.holders[lease.ID], k.last = next, next.client
	if next.shared {
		k.readerToken = max(k.readerToken, lease.Token)
	} else {
		k.writerID, k.writerToken, k.readerToken = lease.ID, lease.Token, 0
	}
	return previous
}

// revoke records that the check takes the lock away, so that the next grant is legitimate.
func (j *journal) revoke(key string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	k := j.record(key)
	clear(k.holders)
	j.disturb(k.last) // A revocation may end the whole session.
	k.add(entry{at: time.Now(), what: "the suite revokes the lease"})
}

// revokeReader is revoke for one of a key's readers.
func (j *journal) revokeReader(lease locker.Lease) {
	j.mu.Lock()
	defer j.mu.Unlock()
	k := j.record(lease.Key)
	j.disturb(k.holders[lease.ID].client)
	delete(k.holders, lease.ID)
	k.add(entry{at: time.Now(), what: fmt.Sprint("the suite revokes the reader with token ", lease.Token)})
}

// fault records a fault that affects one client, or all of them if client is 0.
func (j *journal) fault(client int, what string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.faults = append(j.faults, entry{client: client, at: time.Now(), what: what})
}

// classify returns the class of an unexpected grant of key. Without proof of a safety violation it
// is Liveness: the previous lease ran out because its holder, or the check, was late.
func (j *journal) classify(key string) Class { return max(Liveness, j.proven(key)) }

// proven returns what the last lease on key has violated, or 0.
func (j *journal) proven(key string) Class {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.record(key).violation
}

// renewedSince reports whether a renewal of a grant has succeeded that began after the given time.
func (j *journal) renewedSince(key string, token uint64, since time.Time) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	renewed := j.record(key).renewed
	return renewed.Token == token && renewed.Start.After(since)
}

// worstKey returns the key with the worst proven violation and its class, or else Liveness.
func (j *journal) worstKey() (key string, class Class) {
	j.mu.Lock()
	defer j.mu.Unlock()
	class = Liveness
	for name, k := range j.keys {
		if k.worst > class {
			key, class = name, k.worst
		}
	}
	return key, class
}

// allKeys returns the keys that the check has used.
func (j *journal) allKeys() []string {
	j.mu.Lock()
	defer j.mu.Unlock()
	return slices.Collect(maps.Keys(j.keys))
}

// allViolations returns the proven violations.
func (j *journal) allViolations() []violation {
	j.mu.Lock()
	defer j.mu.Unlock()
	return slices.Clone(j.violations)
}

// disturb records that the check may have ended a session of the client, or of any client if it is 0.
func (j *journal) disturb(client int) { j.disturbed.Store(client, true) }

// wasDisturbed reports whether the check may have ended a session of the client.
func (j *journal) wasDisturbed(client int) bool {
	_, one := j.disturbed.Load(client)
	_, all := j.disturbed.Load(0)
	return one || all
}

const (
	methodAcquire  = "Acquire"
	methodExtend   = "Extend"
	methodRelease  = "Release"
	methodTransfer = "Transfer"
)

// recorder is a Locker that writes its calls to a journal.
type recorder struct {
	locker.Locker
	journal *journal
	client  int
}

func (r *recorder) Unwrap() locker.Locker { return r.Locker }

func (r *recorder) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	e := r.journal.begin(r.client, methodAcquire, req.Key, req.ID)
	e.shared = req.Shared
	lease, err := r.Locker.Acquire(ctx, req)
	r.journal.end(e, req.Key, req.ID, lease, err)
	return lease, err
}

func (r *recorder) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	e := r.journal.begin(r.client, methodExtend, lease.Key, lease.ID)
	fresh, err := r.Locker.Extend(ctx, lease)
	r.journal.end(e, lease.Key, lease.ID, fresh, err)
	return fresh, err
}

func (r *recorder) Release(ctx context.Context, lease locker.Lease) error {
	e := r.journal.begin(r.client, methodRelease, lease.Key, lease.ID)
	err := r.Locker.Release(ctx, lease)
	r.journal.end(e, lease.Key, lease.ID, lease, err)
	return err
}

func (r *recorder) TransfersFor(t locker.Transferer) bool {
	return t == r && faultnet.Transferer(r.Locker) != nil
}

func (r *recorder) Transfer(ctx context.Context, from locker.Lease, to locker.Request) (locker.Lease, error) {
	e := r.journal.begin(r.client, methodTransfer, from.Key, from.ID)
	lease, err := faultnet.Transferer(r.Locker).Transfer(ctx, from, to)
	r.journal.end(e, from.Key, to.ID, lease, err)
	return lease, err
}

func (r *recorder) Close() error {
	r.journal.disturb(r.client)
	return r.Locker.Close()
}

func (r *recorder) RefusesFor(l locker.Locker) bool { return l == r && faultnet.Refuses(r.Locker) }

func (r *recorder) BatchLimit(l locker.Locker) int {
	if l != r {
		return 0
	}
	return faultnet.BatchLimit(r.Locker)
}

func (r *recorder) ExtendBatch(ctx context.Context, leases []locker.Lease) []locker.ExtendResult {
	entries := make([]*entry, len(leases))
	for i, lease := range leases {
		entries[i] = r.journal.begin(r.client, methodExtend, lease.Key, lease.ID)
	}
	results := faultnet.ExtendBatch(ctx, r.Locker, leases)
	for i, result := range results[:min(len(results), len(leases))] {
		r.journal.end(entries[i], leases[i].Key, leases[i].ID, result.Lease, result.Err)
	}
	return results
}
