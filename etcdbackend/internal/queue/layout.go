// Package queue defines how locks and records are stored in etcd, and the transactions on them.
//
// A lock is a queue with one key per request, ordered by create revision. A writer holds the lock
// when no entry is ahead of it, and a reader when no writer is. The revision is the fencing token.
// Processes of different releases share queues, so the keys and values must not change.
package queue

import (
	"encoding/json"
	"strconv"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// separator cannot occur in a lock's name, so no queue is a prefix of another.
	separator = "\x00"
	// readerMark precedes the lease ID in a reader's key. It sorts after the hex digits, so a
	// transaction can test all of a queue's writers without reading its readers.
	readerMark = "r"
)

// layout builds the keys under a prefix.
type layout string

// queue returns the prefix of a lock's entries.
func (l layout) queue(lock string) string { return string(l) + lock + separator }

// entry returns a request's key. It is named after the lease, not the request, so that names repeat:
// etcd indexes every deleted key until compaction, and each one slows down reads of its queue.
func (l layout) entry(lock string, shared bool, lease clientv3.LeaseID) string {
	if shared {
		return l.queue(lock) + readerMark + strconv.FormatInt(int64(lease), 16)
	}
	return l.queue(lock) + strconv.FormatInt(int64(lease), 16)
}

// rivals returns the keys of the entries that exclude e: the writers if e is a reader, and otherwise
// the whole queue.
func (l layout) rivals(e Entry) span {
	queue := l.queue(e.Lock)
	if e.Shared {
		return span{queue, queue + readerMark}
	}
	return span{queue, clientv3.GetPrefixRangeEnd(queue)}
}

// markers returns the prefix of a backend's break markers. No lock has the empty name.
func (l layout) markers(owner string) string { return l.queue("") + owner + separator }

// record returns the two keys of a record. No backend has the empty ID, so they are not markers.
func (l layout) record(key string) (fence, value string) {
	base := l.markers("") + key + separator
	return base + "fence", base + "value"
}

// allQueues returns the range that covers every entry, and no marker or record.
func (l layout) allQueues() (from, end string) {
	return string(l) + "\x01", clientv3.GetPrefixRangeEnd(string(l))
}

// span is a range of keys.
type span struct{ from, end string }

func (s span) empty() clientv3.Cmp { return absent(s.from).WithRange(s.end) }

// noneBefore is true if s has keys, and none was created before the given revision.
func (s span) noneBefore(revision int64) clientv3.Cmp {
	return clientv3.Compare(clientv3.CreateRevision(s.from), ">", revision-1).WithRange(s.end)
}

// newest reads the key in s that was created last.
func (s span) newest(filters ...clientv3.OpOption) clientv3.Op {
	return clientv3.OpGet(s.from, append(filters, clientv3.WithRange(s.end), clientv3.WithLimit(1),
		clientv3.WithSort(clientv3.SortByCreateRevision, clientv3.SortDescend))...)
}

// Value is the JSON value of an entry. Mutual exclusion does not depend on it.
type Value struct {
	ID     string `json:"id"`
	Holder string `json:"holder,omitempty"`
	Owner  string `json:"locker"`          // the backend that receives the break marker
	Since  int64  `json:"since,omitempty"` // Unix milliseconds, by the holder's clock
}

// Entry is one request in a queue.
type Entry struct {
	Value
	Lock     string
	Key      string
	Shared   bool             // it is a reader
	Lease    clientv3.LeaseID // after a move, it differs from the one in Key
	Revision int64            // the key's create revision, or 0 if it is not known yet

	orLease clientv3.LeaseID // see OrOn
}

// OrOn returns a copy of e that [Store.Check] also finds on another lease.
func (e Entry) OrOn(lease clientv3.LeaseID) *Entry {
	e.orLease = lease
	return &e
}

func (l layout) decode(kv *mvccpb.KeyValue) Entry {
	e := Entry{Key: string(kv.Key), Lease: clientv3.LeaseID(kv.Lease), Revision: kv.CreateRevision}
	lock, suffix, _ := strings.Cut(strings.TrimPrefix(e.Key, string(l)), separator)
	e.Lock = lock
	e.Shared = strings.HasPrefix(suffix, readerMark)
	_ = json.Unmarshal(kv.Value, &e.Value) // a foreign value leaves the labels empty
	return e
}

func (l layout) decodeAll(kvs []*mvccpb.KeyValue) []Entry {
	entries := make([]Entry, len(kvs))
	for i, kv := range kvs {
		entries[i] = l.decode(kv)
	}
	return entries
}

// put returns the operation that writes e with the current time.
func (e Entry) put() clientv3.Op {
	e.Since = time.Now().UnixMilli()
	value, _ := json.Marshal(e.Value) // cannot fail for strings and integers
	return clientv3.OpPut(e.Key, string(value), clientv3.WithLease(e.Lease))
}

// exists is true for this very entry. It is false for a later one with the same key, and once the
// entry has moved to another lease.
func (e Entry) exists() []clientv3.Cmp {
	return []clientv3.Cmp{
		clientv3.Compare(clientv3.CreateRevision(e.Key), "=", e.Revision),
		clientv3.Compare(clientv3.LeaseValue(e.Key), "=", e.Lease),
	}
}

// in reports whether a read of e.Key found this very entry. A read of keys only may omit the lease.
func (e Entry) in(kvs []*mvccpb.KeyValue) bool {
	if len(kvs) != 1 {
		return false
	}
	lease := clientv3.LeaseID(kvs[0].Lease)
	moved := lease != 0 && lease != e.Lease && lease != e.orLease
	return kvs[0].CreateRevision == e.Revision && !moved
}
