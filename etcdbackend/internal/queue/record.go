package queue

import (
	"context"
	"errors"
	"fmt"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/locker/locker"
)

// fenceFormat is the value of a record's fence key: its token and its sequence number. They are
// padded, because etcd compares values as bytes.
const fenceFormat = "%020d %020d"

// fenceBelow is true if the fence is below this token and sequence number.
// Like fenceFrom, it is false if the key does not exist.
func fenceBelow(fence string, token, seq uint64) clientv3.Cmp {
	return clientv3.Compare(clientv3.Value(fence), "<", fmt.Sprintf(fenceFormat, token, seq))
}

// fenceFrom is true if the fence has this token or a higher one.
func fenceFrom(fence string, token uint64) clientv3.Cmp {
	return clientv3.Compare(clientv3.Value(fence), ">", fmt.Sprintf("%020d", token))
}

func putFence(fence string, token, seq uint64) clientv3.Op {
	return clientv3.OpPut(fence, fmt.Sprintf(fenceFormat, token, seq))
}

// ClaimRecord raises a record's fence to token and returns the record.
func (s *Store) ClaimRecord(ctx context.Context, key string, token uint64) (locker.Record, error) {
	fence, value := s.layout.record(key)
	resp, _, err := s.commit(ctx, s.conn.Writes, func(txn clientv3.Txn) clientv3.Txn {
		return txn.If(fenceFrom(fence, token)).
			Then(clientv3.OpGet(fence), clientv3.OpGet(value)).
			Else(putFence(fence, token, 0), clientv3.OpGet(fence), clientv3.OpGet(value))
	})
	if err != nil {
		return locker.Record{}, err
	}
	rec, err := decodeRecord(key, fence, keysRead(resp.Responses...))
	if rec.Token > token {
		return locker.Record{}, locker.ErrStaleToken
	}
	return rec, err
}

// WriteRecord stores rec if the fence has its token and no later sequence number.
func (s *Store) WriteRecord(ctx context.Context, rec locker.Record) error {
	fence, value := s.layout.record(rec.Key)
	put := clientv3.OpPut(value, string(rec.Value)) // copied now, because a request can outlive the call
	resp, _, err := s.commit(ctx, s.conn.Writes, func(txn clientv3.Txn) clientv3.Txn {
		return txn.If(fenceFrom(fence, rec.Token), fenceBelow(fence, rec.Token, rec.Seq+1)).
			Then(putFence(fence, rec.Token, rec.Seq), put)
	})
	if err == nil && !resp.Succeeded {
		return locker.ErrStaleToken
	}
	return err
}

// ReadRecord returns a record, whose Token is zero if there is none.
func (s *Store) ReadRecord(ctx context.Context, key string) (locker.Record, error) {
	fence, value := s.layout.record(key)
	resp, _, err := s.commit(ctx, s.conn.Reads, func(txn clientv3.Txn) clientv3.Txn {
		return txn.Then(clientv3.OpGet(fence), clientv3.OpGet(value))
	})
	if err != nil {
		return locker.Record{}, err
	}
	return decodeRecord(key, fence, keysRead(resp.Responses...))
}

// DeleteRecord deletes a record. It reads first, so that a delayed copy of the deletion cannot
// remove a record that was created later.
func (s *Store) DeleteRecord(ctx context.Context, key string) error {
	fence, value := s.layout.record(key)
	found, err := s.get(ctx, fence)
	if err != nil || len(found.Kvs) == 0 {
		return err
	}
	same := clientv3.Compare(clientv3.CreateRevision(fence), "=", found.Kvs[0].CreateRevision)
	_, _, err = s.commit(ctx, s.conn.Writes, func(txn clientv3.Txn) clientv3.Txn {
		return txn.If(same).Then(clientv3.OpDelete(fence), clientv3.OpDelete(value))
	})
	return err
}

func decodeRecord(key, fence string, kvs []*mvccpb.KeyValue) (locker.Record, error) {
	rec := locker.Record{Key: key}
	for _, kv := range kvs {
		if string(kv.Key) != fence {
			rec.Value = kv.Value
		} else if _, err := fmt.Sscanf(string(kv.Value), "%d %d", &rec.Token, &rec.Seq); err != nil {
			return locker.Record{}, errors.New("the record's fence is corrupt; delete the record")
		}
	}
	return rec, nil
}
