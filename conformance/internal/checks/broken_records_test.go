package checks

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance/internal/faultnet"
	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/membackend"
)

// recordBug is a bug that can be planted in a recordClient.
type recordBug string

const (
	correctRecords      recordBug = "correct"
	claimLowersFence    recordBug = "claim-lowers-fence"
	claimComparesText   recordBug = "claim-compares-text"
	staleClaimFailsLate recordBug = "stale-claim-fails-late" // after it has lowered the fence
	claimClearsValue    recordBug = "claim-clears-value"
	claimKeepsSeq       recordBug = "claim-keeps-seq"
	writeIgnoresSeq     recordBug = "write-ignores-seq"
	writeRaisesFence    recordBug = "write-raises-fence"
	writeCreates        recordBug = "write-creates"
	deleteKeepsFence    recordBug = "delete-keeps-fence"
	readsOwnCache       recordBug = "reads-own-cache"
	ignoresContext      recordBug = "ignores-context"
	valueIsText         recordBug = "value-is-text"
	valueIsTruncated    recordBug = "value-is-truncated"
	acceptsAnySize      recordBug = "accepts-any-size"
	recordKeysFoldCase  recordBug = "keys-fold-case"
	readsThenWrites     recordBug = "reads-then-writes"
	releaseDeletes      recordBug = "release-deletes"
	recordExpires       recordBug = "record-expires"
	recordTakesLock     recordBug = "record-takes-lock"
	recordsAreForgotten recordBug = "records-are-forgotten" // in a crash
)

var plantedRecordBugs = []struct {
	bug         recordBug
	check, want string
}{
	{claimLowersFence, "record-fence", "a claim with the previous token"},
	{claimComparesText, "record-fence", "[fencing]"},
	{staleClaimFailsLate, "record-fence", "[fencing]"},
	{claimClearsValue, "record-fence", "ClaimRecord returned"},
	{claimKeepsSeq, "record-fence", "ClaimRecord returned"},
	{writeIgnoresSeq, "record-fence", "a lower Seq"},
	{writeIgnoresSeq, "record-late-call", "delayed write and a higher Seq"},
	{writeRaisesFence, "record-fence", "an unclaimed higher token"},
	{writeCreates, "record-fence", "without a claim"},
	{deleteKeepsFence, "record-fence", "after DeleteRecord"},
	{readsOwnCache, "record-fence", "after a write"},
	{ignoresContext, "record-fence", "with a canceled context"},
	{valueIsText, "record-values", "after a write"},
	{valueIsTruncated, "record-values", "65535 bytes"},
	{acceptsAnySize, "record-values", "too large"},
	{recordKeysFoldCase, "record-keys", "ClaimRecord returned"},
	{readsThenWrites, "record-atomic", ""},
	{readsThenWrites, "record-late-call", "delayed write"},
	{releaseDeletes, "record-and-lock", "after the lock was released"},
	{recordExpires, "record-and-lock", "after the lock expired"},
	{recordTakesLock, "record-and-lock", "only a record"},
	{recordsAreForgotten, "record-durability", "after a crash"},
}

// recordServer is the state that recordClients share.
type recordServer struct {
	mu      sync.Mutex
	records map[string]locker.Record
}

// recordClient adds records to a Locker.
type recordClient struct {
	locker.Locker
	server *recordServer
	bug    recordBug
	cache  sync.Map
}

func (c *recordClient) Unwrap() locker.Locker { return c.Locker }

// roundTrip takes a millisecond, and sends a request that the Network can hold back.
func (c *recordClient) roundTrip(ctx context.Context) {
	_ = c.Locker.Release(ctx, locker.Lease{Key: "none", ID: "none"})
	time.Sleep(time.Millisecond)
}

// update applies change to the key's record, and stores the result unless change fails.
func (c *recordClient) update(ctx context.Context, key string, change func(*locker.Record) error) (locker.Record, error) {
	if ctx.Err() != nil && c.bug != ignoresContext {
		return locker.Record{}, ctx.Err()
	}
	name := key
	if c.bug == recordKeysFoldCase {
		name = strings.ToLower(key)
	}
	c.roundTrip(ctx)
	c.server.mu.Lock()
	defer c.server.mu.Unlock()
	rec := c.server.records[name]
	rec.Key = key
	if err := change(&rec); err != nil {
		return locker.Record{}, err
	}
	if c.bug == readsThenWrites {
		c.server.mu.Unlock()
		c.roundTrip(ctx)
		c.server.mu.Lock()
	}
	c.server.records[name] = rec
	return rec, nil
}

func (c *recordClient) ClaimRecord(ctx context.Context, key string, token uint64) (locker.Record, error) {
	if err := (locker.Record{Key: key, Token: token}).Validate(); err != nil {
		return locker.Record{}, err
	}
	switch c.bug {
	case recordTakesLock:
		_, _ = c.Acquire(ctx, locker.Request{Key: key, ID: word(8), TTL: longTTL, NoWait: true})
	case recordExpires:
		time.AfterFunc(400*time.Millisecond, func() {
			c.server.mu.Lock()
			defer c.server.mu.Unlock()
			delete(c.server.records, key)
		})
	}
	return c.update(ctx, key, func(rec *locker.Record) error {
		stale := token < rec.Token
		if c.bug == claimComparesText {
			stale = fmt.Sprint(token) < fmt.Sprint(rec.Token)
		}
		if stale && c.bug == staleClaimFailsLate {
			rec.Token = token
			c.server.records[key] = *rec
			return errors.New("unexpected reply")
		}
		if stale && c.bug != claimLowersFence {
			return locker.ErrStaleToken
		}
		if token != rec.Token && c.bug != claimKeepsSeq {
			rec.Seq = 0
		}
		if c.bug == claimClearsValue {
			rec.Value = nil
		}
		rec.Token = token
		return nil
	})
}

func (c *recordClient) WriteRecord(ctx context.Context, next locker.Record) error {
	if err := next.Validate(); err != nil && (c.bug != acceptsAnySize || len(next.Value) == 0) {
		return err
	}
	switch c.bug {
	case valueIsText:
		next.Value = bytes.ToValidUTF8(next.Value, []byte("?"))
	case valueIsTruncated:
		next.Value = next.Value[:min(len(next.Value), 1<<16-1)]
	}
	_, err := c.update(ctx, next.Key, func(rec *locker.Record) error {
		switch {
		case c.bug == writeCreates && rec.Token == 0:
		case c.bug == writeRaisesFence && rec.Token != 0 && next.Token > rec.Token:
		case next.Token != rec.Token, next.Seq < rec.Seq && c.bug != writeIgnoresSeq:
			return locker.ErrStaleToken
		}
		*rec = next
		return nil
	})
	return err
}

func (c *recordClient) ReadRecord(ctx context.Context, key string) (locker.Record, error) {
	if rec, ok := c.cache.Load(key); ok {
		return rec.(locker.Record), nil
	}
	rec, err := c.update(ctx, key, func(*locker.Record) error { return nil })
	if c.bug == readsOwnCache {
		c.cache.Store(key, rec)
	}
	return rec, err
}

func (c *recordClient) DeleteRecord(ctx context.Context, key string) error {
	_, err := c.update(ctx, key, func(rec *locker.Record) error {
		if rec.Value, rec.Seq = nil, 0; c.bug != deleteKeepsFence {
			rec.Token = 0
		}
		return nil
	})
	return err
}

func (c *recordClient) Release(ctx context.Context, lease locker.Lease) error {
	if c.bug == releaseDeletes {
		_ = c.DeleteRecord(ctx, lease.Key)
	}
	return c.Locker.Release(ctx, lease)
}

func recordHarness(bug recordBug) Harness {
	locks, server := membackend.NewStore(), &recordServer{records: make(map[string]locker.Record)}
	return Harness{
		TTL:     500 * time.Millisecond,
		Records: true,
		Open: func(_ context.Context, net *Network) (locker.Locker, error) {
			durable := with(net.Wrap(locks.Locker()), net, func(f *faulty) {
				f.promises = func(caps *locker.Capabilities) { caps.EarlyFree = 0 }
			})
			return &recordClient{Locker: durable, server: server, bug: bug}, nil
		},
		Server: Server{Crash: func(context.Context) error {
			if bug == recordsAreForgotten {
				clear(server.records)
			}
			return nil
		}},
	}
}

func TestPlantedRecordBugsAreCaught(t *testing.T) {
	for _, planted := range plantedRecordBugs {
		t.Run(string(planted.bug), func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				s := newTestSuite(t, recordHarness(planted.bug))
				saw(t, s.once(t.Context(), checksNamed(t, planted.check)[0]), Failed, planted.want)
			})
		})
	}
}

func TestCorrectRecordsPassAndAreDeleted(t *testing.T) {
	for _, c := range recordChecks {
		faketime.Test(t, func(t *testing.T) {
			s := newTestSuite(t, recordHarness(correctRecords))
			saw(t, s.once(t.Context(), c), Passed)
			l, _ := s.Open(t.Context(), faultnet.NewNetwork())
			for key, rec := range l.(*recordClient).server.records {
				if rec.Token != 0 {
					t.Errorf("%s left the record %q", c.name, key)
				}
			}
			if s.Records = false; s.once(t.Context(), c).Needs != "Records" {
				t.Errorf("%s does not need Harness.Records", c.name)
			}
		})
	}
}
