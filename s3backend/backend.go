package s3backend

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
)

const (
	scheme = "s3"
	// gracePeriod is short, because HTTP/1 has no ping: only a cancellation frees the place of a
	// request on a dead connection.
	gracePeriod = 2 * time.Second
)

// Options configures a Backend. The zero value is valid. Fields may be added.
type Options struct {
	// Prefix is the directory in the bucket under which the Backend creates "locks/". Only users of
	// the same bucket and prefix exclude each other.
	Prefix string
	// PollInterval is the longest pause between a waiter's reads. The default is 1 s.
	PollInterval time.Duration
	// ClockSkew is the greatest difference between the clocks of the servers, including any proxy
	// that sets the Date header. An abandoned lock is held that much longer. The default is 1 s.
	ClockSkew time.Duration
	// Cleanup deletes the objects of keys that have been free for ten minutes. Set it only if the
	// server checks If-Match and deletes in one atomic step. Otherwise it can delete a held lock.
	Cleanup bool
	// Encryption is the server-side encryption that each write asks for, as a bucket's policy may
	// demand. By default the bucket's own setting applies.
	Encryption types.ServerSideEncryption
	// KMSKeyID is the ID, alias or ARN of the KMS key to encrypt with. It makes "aws:kms" the default
	// of Encryption.
	KMSKeyID string
	// Logger receives a warning if unused objects cannot be deleted. Nil means [slog.Default].
	Logger *slog.Logger
}

// Backend is a [casbackend.Backend] on a bucket. It is also a [locker.Reviewer].
type Backend struct {
	*casbackend.Backend
	store *store
}

// New returns a Backend on the bucket. It fails unless the server accepts a correct conditional write
// and rejects a stale one. If the account can only read, that test precedes the first write instead.
//
// The Backend replaces the client's retries with its own. It keeps the client's checksum settings,
// unless the server rejects them. It sends at most 25 requests at a time, and does not close the
// client's connections.
func New(ctx context.Context, client *s3.Client, bucket string, opts Options) (*Backend, error) {
	return newBackend(ctx, client, bucket, opts, borrowed)
}

func newBackend(ctx context.Context, client *s3.Client, bucket string, opts Options, conns connections) (*Backend, error) {
	s := &store{
		client:     client,
		bucket:     strings.Clone(bucket),
		dir:        strings.TrimPrefix(strings.Trim(opts.Prefix, "/")+"/locks/", "/"),
		skew:       cmp.Or(opts.ClockSkew, time.Second),
		cleanup:    opts.Cleanup,
		encryption: types.ServerSideEncryption(strings.Clone(string(opts.Encryption))),
		limiter:    casbackend.NewLimiter(gracePeriod, conns.closeIdle),
		conns:      conns,
		probing:    make(chan struct{}, 1),
	}
	if opts.KMSKeyID != "" {
		s.kmsKeyID = new(strings.Clone(opts.KMSKeyID))
		s.encryption = cmp.Or(s.encryption, types.ServerSideEncryptionAwsKms)
	}
	s.limiter.SetProbe(s.reconnect)
	var err error
	switch {
	case client == nil:
		err = errors.New("the client is nil")
	case bucket == "":
		err = errors.New("the bucket name is empty")
	case !validDir(s.dir):
		err = errors.New(`invalid prefix: it must be at most 900 bytes of UTF-8, and no element may be empty, "." or ".."`)
	case opts.ClockSkew < 0 || opts.ClockSkew > time.Hour:
		err = fmt.Errorf("invalid clock skew %v: it must be positive and at most 1h", opts.ClockSkew)
	case s.encryption != "" && !isEncryption(s.encryption):
		err = errors.New("invalid encryption: it must be " + encryptions)
	case opts.KMSKeyID != "" && !usesKMS(s.encryption):
		err = errors.New("a KMS key needs the encryption aws:kms or aws:kms:dsse")
	default:
		err = s.open(ctx)
	}
	if errors.Is(err, context.DeadlineExceeded) {
		err = unavailable(err)
	}
	if err != nil {
		_ = s.Close() // cannot fail
		return nil, &locker.Error{Op: "open", Backend: scheme, Err: err}
	}
	cas, err := casbackend.New(ctx, s, casbackend.Options{
		Name:         scheme,
		PollInterval: cmp.Or(opts.PollInterval, time.Second),
		Fencing:      locker.FencingCrash,
		Logger:       opts.Logger,
	})
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return &Backend{Backend: cas, store: s}, nil
}

// RefusesFor implements [locker.Refuser].
func (b *Backend) RefusesFor(l locker.Locker) bool { return l == b }

// TransfersFor implements [locker.Transferer].
func (b *Backend) TransfersFor(t locker.Transferer) bool { return t == locker.Transferer(b) }

// InspectsFor reports whether i is b, and not a type that embeds it. See [locker.BatchInspector].
func (b *Backend) InspectsFor(i locker.Inspector) bool { return i == b }

const encryptions = "AES256, aws:kms or aws:kms:dsse"

func isEncryption(e types.ServerSideEncryption) bool {
	return e == types.ServerSideEncryptionAes256 || usesKMS(e)
}

func usesKMS(e types.ServerSideEncryption) bool {
	return e == types.ServerSideEncryptionAwsKms || e == types.ServerSideEncryptionAwsKmsDsse
}

// validDir rejects names that gateways and proxies would rewrite, or that leave no room for a hash.
func validDir(dir string) bool { return fs.ValidPath(dir+"name") && len(dir) <= 900+len("/locks/") }
