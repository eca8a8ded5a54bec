package etcdbackend_test

import (
	"context"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend/internal/rpc"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/servertest"
)

// revoke does what locker break --safe does.
func (f *fixture) revoke(held locker.Lease) {
	f.t.Helper()
	held.State = backend.Revocation{}
	must(f.t, errOf(f.open().Transfer(f.t.Context(), held, requestFor(held.Key, time.Second))))
}

// grantedTTL returns the whole TTL of the lease that holds the key "k", or 0 if it is free.
func (f *fixture) grantedTTL() time.Duration {
	f.t.Helper()
	entries, err := f.admin.Get(f.t.Context(), f.prefix+"k\x00", clientv3.WithFirstCreate()...)
	must(f.t, err)
	if len(entries.Kvs) == 0 {
		return 0
	}
	lease, err := f.admin.TimeToLive(f.t.Context(), clientv3.LeaseID(entries.Kvs[0].Lease))
	must(f.t, err)
	return time.Duration(lease.GrantedTTL) * time.Second
}

func TestRevocationTakesTheWholeTTL(t *testing.T) {
	t.Parallel()
	f := shared(t)
	held := acquire(t, f.open(), try("k"))
	f.revoke(held)
	if got := f.grantedTTL(); got != held.TTL {
		t.Errorf("the key is kept for %v, but a keepalive in flight gives the holder %v", got, held.TTL)
	}
}

// What a reading of a lease can show, besides its whole seconds.
const (
	leaseEnded   = -1
	readingFails = -2
)

// withReadings replaces the seconds that a lease has left, one reading after another. The last repeats.
func withReadings(seconds []int64) grpc.DialOption {
	return grpc.WithChainUnaryInterceptor(func(
		ctx context.Context, method string, req, reply any,
		cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
	) error {
		err := invoke(ctx, method, req, reply, cc, opts...)
		reading, ok := reply.(*pb.LeaseTimeToLiveResponse)
		if !ok {
			return err
		}
		reading.TTL = seconds[0]
		if len(seconds) > 1 {
			seconds = seconds[1:]
		}
		if reading.TTL == readingFails {
			return errNoReply
		}
		return err
	})
}

func TestRevocationKeepsItsSurplus(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	for name, c := range map[string]struct {
		readings  []int64 // of the former lease
		want      time.Duration
		notBefore time.Duration
	}{
		"lives-on":       {readings: []int64{30}, want: 31 * time.Second, notBefore: rpc.Timeout},
		"runs-out":       {readings: []int64{0, leaseEnded}, want: 0, notBefore: time.Second},
		"holder-revokes": {readings: []int64{30, leaseEnded}, want: time.Minute},
		"late-keepalive": {readings: []int64{0, 59, leaseEnded}, want: time.Minute},
		"reading-fails":  {readings: []int64{0, readingFails}, want: time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := shared(t)
			b := f.dial(withReadings(c.readings))
			revocation := acquire(t, b, requestFor("k", time.Minute))
			moved := time.Now()
			b.FollowFormerLease(within(t, 3*rpc.Timeout), revocation)
			if took, got := time.Since(moved), f.grantedTTL(); took < c.notBefore || got != c.want {
				t.Errorf("after %v the key has a TTL of %v; want %v, and not before %v", took, got, c.want, c.notBefore)
			}
		})
	}
}
