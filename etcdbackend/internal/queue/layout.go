// Package queue defines how locks are stored in etcd, and the transactions on them.
//
// A lock is a queue with one key per request. The key with the lowest create revision holds the
// lock, and that revision is its fencing token. Processes of different releases share queues, so
// the keys and values must not change.
package queue

import (
	"encoding/json"
	"strconv"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// separator cannot occur in a lock's name, so no queue is a prefix of another.
const separator = "\x00"

// layout builds the keys under a prefix.
type layout string

// queue returns the prefix of a lock's entries.
func (l layout) queue(lock string) string { return string(l) + lock + separator }

// entry returns a request's key. It is named after the lease, not the request, so that names repeat:
// etcd indexes every deleted key until compaction, and each one slows down reads of its queue.
func (l layout) entry(lock string, lease clientv3.LeaseID) string {
	return l.queue(lock) + strconv.FormatInt(int64(lease), 16)
}

// notices returns the prefix of a backend's break notices. No lock has the empty name.
func (l layout) notices(owner string) string { return l.queue("") + owner + separator }

// allQueues returns the range that covers every entry and no notice.
func (l layout) allQueues() (from, end string) {
	return string(l) + "\x01", clientv3.GetPrefixRangeEnd(string(l))
}

// Value is the JSON value of an entry. Mutual exclusion does not depend on it.
type Value struct {
	ID     string `json:"id"`
	Holder string `json:"holder,omitempty"`
	Owner  string `json:"locker"`          // the backend that receives the break notice
	Since  int64  `json:"since,omitempty"` // Unix milliseconds, by the holder's clock
}

// Entry is one request in a queue.
type Entry struct {
	Value
	Lock     string
	Key      string
	Lease    clientv3.LeaseID // in another process's entry, it can differ from the one in Key
	Revision int64            // the key's create revision, or 0 if it is not known yet
}

func (l layout) decode(kv *mvccpb.KeyValue) Entry {
	e := Entry{Key: string(kv.Key), Lease: clientv3.LeaseID(kv.Lease), Revision: kv.CreateRevision}
	e.Lock, _, _ = strings.Cut(strings.TrimPrefix(e.Key, string(l)), separator)
	_ = json.Unmarshal(kv.Value, &e.Value) // a foreign value leaves the labels empty
	return e
}

// put returns the operation that writes e with the current time.
func (e Entry) put() clientv3.Op {
	e.Since = time.Now().UnixMilli()
	value, _ := json.Marshal(e.Value) // cannot fail for strings and integers
	return clientv3.OpPut(e.Key, string(value), clientv3.WithLease(e.Lease))
}

// exists is true for this very entry, and false for a later one with the same key.
func (e Entry) exists() clientv3.Cmp {
	return clientv3.Compare(clientv3.CreateRevision(e.Key), "=", e.Revision)
}

// in reports whether a read of e.Key found this very entry.
func (e Entry) in(kvs []*mvccpb.KeyValue) bool {
	return len(kvs) == 1 && kvs[0].CreateRevision == e.Revision
}
