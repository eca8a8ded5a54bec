package queue

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// Standing is what a [Follower] knows about its entry.
type Standing uint8

// The standings of an entry.
const (
	Behind Standing = iota // older entries remain
	First                  // it has outlasted all older entries, and so was granted
	Left                   // it is no longer in the queue
)

// Follower tracks the entries ahead of a waiting writer, from one watch of the deletions in its queue.
// That watch reports them in order, so it also shows that the writer's own entry has outlasted them.
// An entry that moves to another lease keeps its key, and so stays ahead.
type Follower struct {
	store *Store
	own   Entry

	revision int64           // of the latest read, which covers all events up to it
	ahead    map[string]bool // the keys of the older entries that remain
	left     bool            // own is no longer in the queue
	term     uint64          // the highest Raft term of any response
}

// Follow returns a Follower for a writer that has joined, and the prefix whose deletions it needs.
func (s *Store) Follow(own Entry) (_ *Follower, prefix string) {
	return &Follower{store: s, own: own}, s.layout.queue(own.Lock)
}

// Term returns the highest Raft term that f has seen.
func (f *Follower) Term() uint64 { return f.term }

// Handle processes a response of the watch. Each start of the watch must yield one with Created set,
// and after an error the watch must start again.
func (f *Follower) Handle(ctx context.Context, resp clientv3.WatchResponse) (Standing, error) {
	if err := f.store.conn.Verify(resp.Header, nil); err != nil {
		return Behind, err
	}
	f.term = max(f.term, resp.Header.GetRaftTerm())
	if resp.Created {
		if err := f.read(ctx); err != nil {
			return Behind, err
		}
	}
	for _, event := range resp.Events {
		// A member that lags can report the deletion of an earlier key of the same name.
		if event.Kv.ModRevision > f.revision {
			f.noteDeletion(string(event.Kv.Key))
		}
	}
	switch {
	case f.left:
		return Left, nil
	case f.ahead != nil && len(f.ahead) == 0:
		return First, nil
	}
	return Behind, nil
}

func (f *Follower) noteDeletion(key string) {
	if key == f.own.Key {
		f.left = true
	}
	delete(f.ahead, key)
}

// read finds the older entries. It goes through a majority, so it is not older than the start of the watch.
func (f *Follower) read(ctx context.Context) error {
	s := f.store
	older := clientv3.OpGet(s.layout.queue(f.own.Lock),
		clientv3.WithPrefix(), clientv3.WithKeysOnly(), clientv3.WithMaxCreateRev(f.own.Revision-1))
	resp, _, err := s.commit(ctx, s.conn.Reads, func(txn clientv3.Txn) clientv3.Txn {
		return txn.If(f.own.exists()...).Then(older)
	})
	if err != nil {
		return err
	}
	f.revision = resp.Header.Revision
	f.term = max(f.term, resp.Header.RaftTerm)
	f.left = !resp.Succeeded
	f.ahead = make(map[string]bool)
	for _, kv := range keysRead(resp.Responses...) {
		f.ahead[string(kv.Key)] = true
	}
	return nil
}
