package queue

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// Probe fails if the user cannot read and write under the prefix, or if the database is full.
// It writes nothing: etcd checks both branches of a transaction, whichever it takes.
func (s *Store) Probe(ctx context.Context) error {
	key := s.layout.queue("")
	read := clientv3.OpGet(key, clientv3.WithPrefix(), clientv3.WithCountOnly())
	_, _, err := s.commit(ctx, s.conn.Writes, func(txn clientv3.Txn) clientv3.Txn {
		return txn.If(never(key)).Then(clientv3.OpPut(key, ""), read)
	})
	return err
}

// Holders returns the entries that hold a lock, oldest first, and the number of waiters.
func (s *Store) Holders(ctx context.Context, lock string) (holders []Entry, waiters int, err error) {
	queue := s.layout.queue(lock)
	resp, err := s.get(ctx, queue, clientv3.WithFirstCreate()...)
	if err != nil {
		return nil, 0, err
	}
	mayBeSeveral := resp.Count > 1 && s.layout.decode(resp.Kvs[0]).Shared
	if mayBeSeveral {
		resp, err = s.get(ctx, queue, inOrder()...)
		if err != nil {
			return nil, 0, err
		}
	}
	holders = Holders(s.layout.decodeAll(resp.Kvs))
	return holders, int(resp.Count) - len(holders), nil
}

// FirstRevisions returns the revision of each lock's first entry, or 0 if the lock is free.
func (s *Store) FirstRevisions(ctx context.Context, locks []string) ([]uint64, error) {
	reads := make([]clientv3.Op, len(locks))
	for i, lock := range locks {
		reads[i] = clientv3.OpGet(s.layout.queue(lock), append(clientv3.WithFirstCreate(), clientv3.WithKeysOnly())...)
	}
	resp, _, err := s.commit(ctx, s.conn.Reads, func(txn clientv3.Txn) clientv3.Txn { return txn.Then(reads...) })
	if err != nil {
		return nil, err
	}
	revisions := make([]uint64, len(locks))
	for i, read := range resp.Responses {
		if first := keysRead(read); len(first) > 0 {
			revisions[i] = uint64(first[0].CreateRevision)
		}
	}
	return revisions, nil
}

// Holders sorts the entries of one lock, and returns those that hold it.
func Holders(entries []Entry) []Entry {
	slices.SortFunc(entries, func(a, b Entry) int { return cmp.Compare(a.Revision, b.Revision) })
	if writer := slices.IndexFunc(entries, func(e Entry) bool { return !e.Shared }); writer >= 0 {
		return entries[:max(writer, 1)] // the readers ahead of it, or else the writer alone
	}
	return entries
}

// Break deletes an entry and leaves its owner a break marker, which ends with the entry's lease.
// It returns [ErrGone] if the entry or that lease no longer exists.
func (s *Store) Break(ctx context.Context, e Entry) error {
	marker := s.layout.markers(e.Owner) + e.ID
	resp, copies, err := s.commit(ctx, s.conn.Writes, func(txn clientv3.Txn) clientv3.Txn {
		return txn.If(e.exists()...).
			Then(clientv3.OpDelete(e.Key), clientv3.OpPut(marker, "", clientv3.WithLease(e.Lease))).
			Else(clientv3.OpGet(marker))
	})
	switch {
	case err != nil || resp.Succeeded:
		return err
	case copies == 1:
		return ErrGone
	case len(keysRead(resp.Responses...)) == 0:
		return errors.New("the grant has ended, but a reply was lost, so it is unknown whether this call ended it")
	}
	return nil // an earlier copy left the marker
}

// MarkerPrefix returns the prefix of owner's break markers. A request's ID follows it.
func (s *Store) MarkerPrefix(owner string) string { return s.layout.markers(owner) }

// Markers returns the IDs of owner's requests that have a break marker.
func (s *Store) Markers(ctx context.Context, owner string) (ids []string, err error) {
	prefix := s.layout.markers(owner)
	resp, err := s.get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		return nil, err
	}
	for _, kv := range resp.Kvs {
		ids = append(ids, strings.TrimPrefix(string(kv.Key), prefix))
	}
	return ids, nil
}

// Revision returns the store's current revision.
func (s *Store) Revision(ctx context.Context) (int64, error) {
	resp, err := s.get(ctx, s.layout.queue(""), clientv3.WithCountOnly())
	return resp.GetHeader().GetRevision(), err
}

// Compacted reports whether the history at a past revision has been discarded.
func (s *Store) Compacted(ctx context.Context, revision int64) (bool, error) {
	_, err := s.get(ctx, s.layout.queue(""), clientv3.WithCountOnly(), clientv3.WithRev(revision))
	if errors.Is(err, rpctypes.ErrCompacted) {
		return true, nil
	}
	return false, err
}

// get reads in a transaction, because the client library retries a plain read up to 100 times.
func (s *Store) get(ctx context.Context, key string, opts ...clientv3.OpOption) (*pb.RangeResponse, error) {
	resp, _, err := s.commit(ctx, s.conn.Reads, func(txn clientv3.Txn) clientv3.Txn {
		return txn.Then(clientv3.OpGet(key, opts...))
	})
	if err != nil {
		return nil, err
	}
	return resp.Responses[0].GetResponseRange(), nil
}
