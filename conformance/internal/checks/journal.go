package checks

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/locker/locker"
)

// A journal records the calls that a check makes. It supplies the timeline of a failure, and the
// evidence that tells a safety violation from a slow machine. The zero value is ready to use.
type journal struct {
	mu      sync.Mutex
	clients int
	keys    map[string]*keyRecord
	faults  []entry
	lastKey string // of the call that returned last
}

// keyRecord is the recent history of one key.
type keyRecord struct {
	entries []entry
	pending map[*entry]bool

	lease     locker.Lease // the last grant that was still valid when Acquire returned it
	ended     bool         // its holder has called Release, or it was revoked
	violation Class        // what the last grant violated, if anything
	worst     Class        // the worst violation by any grant
	proof     []entry      // the entries up to that grant
}

// record returns the history of key. The caller holds j.mu.
func (j *journal) record(key string) *keyRecord {
	if j.keys == nil {
		j.keys = make(map[string]*keyRecord)
	}
	if j.keys[key] == nil {
		j.keys[key] = &keyRecord{pending: make(map[*entry]bool)}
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
	if method == methodRelease && id == k.lease.ID {
		k.ended = true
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
	switch {
	case err == nil && e.what == methodAcquire:
		k.granted(lease, e.at)
	case err == nil && e.what == methodExtend && id == k.lease.ID:
		if lease.Start.After(k.lease.Start) {
			k.lease = lease
		}
	case errors.Is(err, locker.ErrHeld):
		k.violation = 0
	}
}

// granted compares a grant with the previous one. The time is read after Acquire has returned, and
// a lease ends before Release is called, so delays can hide an overlap but cannot create one.
func (k *keyRecord) granted(lease locker.Lease, now time.Time) {
	k.violation = 0
	switch {
	case early(lease, now) <= 0:
		return // It has already expired, so it may be older than k.lease.
	case k.lease.ID == "" || k.lease.ID == lease.ID:
	case !k.ended && early(k.lease, now) > 0:
		k.violation = Exclusion
	case lease.Token <= k.lease.Token:
		k.violation = Fencing
	}
	if k.violation > k.worst {
		k.worst, k.proof = k.violation, append([]entry(nil), k.entries...)
	}
	k.lease, k.ended = lease, false
}

// revoke records that the check takes the lock away, so that the next grant is legitimate.
func (j *journal) revoke(key string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	k := j.record(key)
	k.ended = true
	k.add(entry{at: time.Now(), what: "the suite revokes the lease"})
}

// fault records a fault that affects one client, or all of them if client is 0.
func (j *journal) fault(client int, what string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.faults = append(j.faults, entry{client: client, at: time.Now(), what: what})
}

// classify returns the class of an unexpected grant of key. Without proof of a safety violation it
// is Liveness: the previous lease ran out because its holder, or the check, was late.
func (j *journal) classify(key string) Class {
	j.mu.Lock()
	defer j.mu.Unlock()
	return max(Liveness, j.record(key).violation)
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

const (
	methodAcquire = "Acquire"
	methodExtend  = "Extend"
	methodRelease = "Release"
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
