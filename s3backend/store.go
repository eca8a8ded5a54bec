package s3backend

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	awsmiddleware "github.com/aws/aws-sdk-go-v2/aws/middleware"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	smithyhttp "github.com/aws/smithy-go/transport/http"

	"github.com/locker/locker/casbackend"
)

// store is a casbackend.Store whose versions are ETags.
type store struct {
	client      *s3.Client
	bucket, dir string
	skew        time.Duration
	cleanup     bool
	encryption  types.ServerSideEncryption
	kmsKeyID    *string
	limiter     *casbackend.Limiter
	conns       connections
	remedies    remedyBudget

	dialect atomic.Pointer[dialect] // nil until the server has passed the probe
	probing chan struct{}           // holds a value while a write runs the probe
}

var _ interface {
	casbackend.CoarseClock
	casbackend.Lister
	casbackend.Pruner
} = (*store)(nil)

// object is the stored form of a record.
type object struct {
	Key    string        `json:"key"`
	ID     string        `json:"id"`
	Holder string        `json:"holder"`
	Token  uint64        `json:"token"`
	TTL    time.Duration `json:"ttl_ns"`
	Nonce  string        `json:"nonce"` // equal bodies would have equal ETags
}

const maxObjectSize = 64 << 10

// isReleased tells from an object's size whether its TTL is zero. A listing has no other room for
// that fact, and it saves List a request for each key that was ever used.
func isReleased(size int64) bool { return size%2 == 0 }

// name hashes the key, because gateways map slashes and dots to directories.
func (s *store) name(key string) string {
	return fmt.Sprintf("%s%x", s.dir, sha256.Sum256([]byte(key)))
}

// configureRead sets the options of a read, which needs no probe.
func (s *store) configureRead(o *s3.Options) { cmp.Or(s.dialect.Load(), &dialect{}).configure(o) }

func (s *store) ClockError() (resolution, skew time.Duration) { return time.Second, s.skew }

func (s *store) Get(ctx context.Context, key string) (casbackend.Entry, error) {
	return s.read(ctx, s.name(key))
}

func (s *store) Put(ctx context.Context, key string, old casbackend.Version, rec casbackend.Record) (casbackend.Version, error) {
	d, err := s.verified(ctx)
	if err != nil {
		return "", err
	}
	return s.write(ctx, d, s.name(key), old, object{Key: key, ID: rec.ID, Holder: rec.Holder, Token: rec.Token, TTL: rec.TTL})
}

func (s *store) Prune(ctx context.Context, key string, version casbackend.Version) error {
	d, err := s.verified(ctx)
	if err != nil {
		return err
	}
	return s.remove(ctx, d, s.name(key), version)
}

func (s *store) Close() error {
	s.limiter.Close()
	s.conns.closeAll()
	return nil
}

var errNoDate = errors.New("the reply has no valid Date header, so leases cannot be timed")

func (s *store) read(ctx context.Context, name string) (casbackend.Entry, error) {
	return sendRead(ctx, s, func(ctx context.Context) (casbackend.Entry, error) { return s.fetch(ctx, name) })
}

// fetch returns the errors of the SDK as they are.
func (s *store) fetch(ctx context.Context, name string) (casbackend.Entry, error) {
	out, err := s.client.GetObject(ctx, &s3.GetObjectInput{Bucket: &s.bucket, Key: &name}, s.configureRead)
	if reply, ok := errors.AsType[*smithyhttp.ResponseError](err); ok && errorCode(err) == "NoSuchKey" {
		now, err := http.ParseTime(reply.Response.Header.Get("Date"))
		if err != nil {
			return casbackend.Entry{}, errNoDate
		}
		return casbackend.Entry{Now: now}, nil
	}
	if err != nil {
		return casbackend.Entry{}, err
	}
	defer out.Body.Close()
	body, err := io.ReadAll(io.LimitReader(out.Body, maxObjectSize))
	if err != nil {
		return casbackend.Entry{}, transient{unavailable(err)}
	}
	var o object
	now, dated := awsmiddleware.GetServerTime(out.ResultMetadata)
	switch {
	case json.Unmarshal(body, &o) != nil || o.Nonce == "":
		return casbackend.Entry{}, fmt.Errorf("object %q is not a lock record", name)
	case !dated:
		return casbackend.Entry{}, errNoDate
	case out.ETag == nil || out.LastModified == nil:
		return casbackend.Entry{}, errors.New("the reply has no ETag or Last-Modified header")
	}
	return casbackend.Entry{
		Record:  casbackend.Record{ID: o.ID, Holder: o.Holder, Token: o.Token, TTL: o.TTL},
		Key:     o.Key,
		Version: casbackend.Version(*out.ETag),
		Written: *out.LastModified,
		Now:     now,
	}, nil
}

func (s *store) write(ctx context.Context, d dialect, name string, old casbackend.Version, o object) (casbackend.Version, error) {
	o.Nonce = rand.Text()
	body, _ := json.Marshal(o) // strings and numbers cannot fail
	if isReleased(int64(len(body))) != (o.TTL == 0) {
		body = append(body, '\n')
	}
	in := &s3.PutObjectInput{
		Bucket: &s.bucket, Key: &name, Body: bytes.NewReader(body),
		ContentType: new("application/json"), CacheControl: new("no-store"),
		ServerSideEncryption: s.encryption, SSEKMSKeyId: s.kmsKeyID,
	}
	d.addChecksum(in, body)
	if old == "" {
		in.IfNoneMatch = new("*")
	} else {
		in.IfMatch = d.ifMatch(old)
	}
	out, err := send(ctx, s, old != "", func(ctx context.Context) (*s3.PutObjectOutput, error) {
		return s.client.PutObject(ctx, in, d.configure)
	})
	if err != nil {
		return "", err
	}
	return casbackend.Version(aws.ToString(out.ETag)), nil
}

func (s *store) remove(ctx context.Context, d dialect, name string, version casbackend.Version) error {
	in := &s3.DeleteObjectInput{Bucket: &s.bucket, Key: &name, IfMatch: d.ifMatch(version)}
	_, err := send(ctx, s, false, func(ctx context.Context) (*s3.DeleteObjectOutput, error) {
		return s.client.DeleteObject(ctx, in, d.configure)
	})
	if httpStatus(err) == http.StatusNotImplemented { // locks work without conditional deletes
		return refusal{err}
	}
	return err
}
