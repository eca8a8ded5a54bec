package queue

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/locker/locker/etcdbackend/internal/rpc"
)

// pageSize is the number of entries that Page reads.
const pageSize = 500

// Probe fails if the user cannot read and write under the prefix, or if the database is full.
// It writes nothing: etcd checks both branches of a transaction, whichever it takes.
func (s *Store) Probe(ctx context.Context) error {
	key := s.layout.queue("")
	never := clientv3.Compare(clientv3.CreateRevision(key), "=", -1)
	read := clientv3.OpGet(key, clientv3.WithPrefix(), clientv3.WithCountOnly())
	_, err := s.commit(ctx, func(txn clientv3.Txn) clientv3.Txn {
		return txn.If(never).Then(clientv3.OpPut(key, "")).Else(read)
	})
	return err
}

// Holder returns a lock's first entry and the number behind it. For a free lock, Revision is 0.
func (s *Store) Holder(ctx context.Context, lock string) (holder Entry, waiters int, err error) {
	resp, err := s.get(ctx, s.layout.queue(lock), clientv3.WithFirstCreate()...)
	if err != nil || len(resp.Kvs) == 0 {
		return Entry{Lock: lock}, 0, err
	}
	return s.layout.decode(resp.Kvs[0]), int(resp.Count) - 1, nil
}

// Page reads the entries of all locks in key order, so that those of one lock are adjacent.
// The cursor is "" for the first page, and next is "" after the last.
func (s *Store) Page(ctx context.Context, cursor string) (entries []Entry, next string, err error) {
	from, end := s.layout.allQueues()
	resp, err := s.get(ctx, max(from, cursor), clientv3.WithRange(end), clientv3.WithLimit(pageSize))
	if err != nil {
		return nil, "", err
	}
	for _, kv := range resp.Kvs {
		entries = append(entries, s.layout.decode(kv))
	}
	if resp.More {
		next = entries[len(entries)-1].Key + "\x00"
	}
	return entries, next, nil
}

// Break deletes an entry and leaves its owner a notice, which ends with the entry's lease.
// It returns [ErrGone] if the entry or that lease no longer exists.
func (s *Store) Break(ctx context.Context, e Entry) error {
	notice := s.layout.notices(e.Owner) + e.ID
	var sent atomic.Int32
	resp, err := s.commit(ctx, func(txn clientv3.Txn) clientv3.Txn {
		sent.Add(1)
		return txn.If(e.exists()).
			Then(clientv3.OpDelete(e.Key), clientv3.OpPut(notice, "", clientv3.WithLease(e.Lease))).
			Else(clientv3.OpGet(notice))
	})
	switch {
	case err != nil || resp.Succeeded:
		return err
	case sent.Load() == 1:
		return ErrGone
	case len(keysRead(resp.Responses...)) == 0:
		return errors.New("the grant has ended, but a reply was lost, so it is unknown whether this call ended it")
	}
	return nil // an earlier copy left the notice
}

// NoticePrefix returns the prefix of owner's break notices. A request's ID follows it.
func (s *Store) NoticePrefix(owner string) string { return s.layout.notices(owner) }

// Notices returns the IDs of owner's requests that have a break notice.
func (s *Store) Notices(ctx context.Context, owner string) (ids []string, err error) {
	prefix := s.layout.notices(owner)
	resp, err := s.get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		return nil, err
	}
	for _, kv := range resp.Kvs {
		ids = append(ids, strings.TrimPrefix(string(kv.Key), prefix))
	}
	return ids, nil
}

func (s *Store) get(ctx context.Context, key string, opts ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	return rpc.Do(ctx, s.conn, func(ctx context.Context) (*clientv3.GetResponse, error) {
		return s.kv.Get(ctx, key, opts...)
	})
}
