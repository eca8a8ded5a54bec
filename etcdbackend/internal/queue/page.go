package queue

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// For each page, etcd counts all keys that are left, whatever the limit. With pages of a fixed size, its work
// would grow with the square of the count. So pages grow until about wantPages cover all entries.
const (
	wantPages = 10
	minPage   = 500 // entries
	maxPage   = 10_000
	// pageBytes bounds a page whose entries are as large as those before. It is half of a usual limit on
	// gRPC messages.
	pageBytes = 2 << 20
	// pageTime bounds a page that arrives as fast as the one before. A slower reply would hold up renewals,
	// and its request would be sent to another member too.
	pageTime = 250 * time.Millisecond
)

// A Cursor says which page to read. The zero value stands for the first.
type Cursor struct {
	key   string // the least that the page can have
	limit int64
}

// Page reads the entries of all locks in key order, so that those of one lock are adjacent.
// After the last page, next is nil.
func (s *Store) Page(ctx context.Context, at Cursor) (entries []Entry, next *Cursor, err error) {
	from, end := s.layout.allQueues()
	limit := max(at.limit, minPage)
	sent := time.Now()
	resp, err := s.get(ctx, max(from, at.key), clientv3.WithRange(end), clientv3.WithLimit(limit))
	tooLarge := status.Code(err) == codes.ResourceExhausted // for the client's limit on messages
	if tooLarge && limit > minPage {
		return s.Page(ctx, Cursor{key: at.key, limit: limit / 4})
	}
	if err != nil {
		return nil, nil, err
	}
	entries = s.layout.decodeAll(resp.Kvs)
	if resp.More {
		next = &Cursor{key: entries[len(entries)-1].Key + "\x00", limit: nextLimit(resp, limit, time.Since(sent))}
	}
	return entries, next, nil
}

// nextLimit returns how many entries to read after a full page.
func nextLimit(page *pb.RangeResponse, limit int64, took time.Duration) int64 {
	bytes := 0
	for _, kv := range page.Kvs {
		bytes += len(kv.Key) + len(kv.Value)
	}
	fit := pageBytes / (bytes / len(page.Kvs))
	inTime := limit * int64(pageTime) / int64(took+1)
	wanted := max(limit, page.Count/wantPages)
	return min(wanted, int64(fit), inTime, maxPage)
}
