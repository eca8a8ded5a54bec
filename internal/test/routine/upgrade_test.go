package routine

import (
	"crypto/rand"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/etcdtest"
)

// An upgrade is a cluster whose members all start on the old version, and the traffic on it.
type upgrade struct {
	t       *testing.T
	cluster *servertest.EtcdCluster
	root    []*clientv3.Client // one for each member
	traffic *traffic
}

// While the versions differ, a transaction that only some members refuse makes them diverge.
func TestEtcdUpgrade(t *testing.T) {
	servertest.Long(t)
	t.Run("plain", func(t *testing.T) {
		u := startUpgrade(t)
		u.replaceMembers(u.traffic.burst)
	})
	t.Run("roles", func(t *testing.T) {
		secret := filepath.Join(t.TempDir(), "secret")
		servertest.Must(t, os.WriteFile(secret, []byte("only for this test"), 0o600))
		u := startUpgrade(t, "--auth-token=jwt,sign-method=HS256,priv-key="+secret)
		u.replaceMembers(u.changeRoles)
	})
	t.Run("full-database", func(t *testing.T) {
		u := startUpgrade(t, "--quota-backend-bytes=16000000")
		u.replaceMembers(u.fillDatabase)
	})
}

// The locks are lost, so this is no routine event. But it must not harm the cluster.
func TestMixedEtcdAgreesOnWithdrawnPermissions(t *testing.T) {
	servertest.Long(t)
	const burst = 64
	u := startOldCluster(t)
	servertest.Must(t, u.cluster.Upgrade(t.Context(), 0))
	permit := func(access clientv3.PermissionType) {
		from := etcdbackend.DefaultPrefix
		_, err := u.root[0].RoleGrantPermission(t.Context(), appUser, from, clientv3.GetPrefixRangeEnd(from), access)
		servertest.Must(t, err)
	}
	for _, left := range []clientv3.PermissionType{clientv3.PermissionType(clientv3.PermRead), clientv3.PermissionType(clientv3.PermWrite)} {
		permit(clientv3.PermissionType(clientv3.PermReadWrite))
		b := u.openFromURL()
		try := func() (locker.Lease, error) {
			return b.Acquire(t.Context(), locker.Request{Key: rand.Text(), ID: rand.Text(), TTL: time.Minute, NoWait: true})
		}
		leases := make([]locker.Lease, 2*burst)
		for i := range leases {
			var err error
			leases[i], err = try()
			servertest.Must(t, err)
		}
		for _, lease := range leases[burst:] { // leaves idle leases
			servertest.Release(t, b, lease)
		}

		permit(left)
		var calls sync.WaitGroup
		for _, lease := range leases[:burst] {
			calls.Go(func() {
				if _, err := try(); err == nil {
					t.Errorf("a user with the permission %v alone got a lock", left)
				}
			})
			calls.Go(func() { _ = b.Release(t.Context(), lease) }) // it may revoke the lease instead
		}
		calls.Wait()
		u.wantSameHashes()
	}
}

// Old members check less than new ones, and the member that replies checks more than the others.
func TestEtcdMembersAgreeOnRefusedGuardedWrites(t *testing.T) {
	servertest.Long(t)
	const permitted, readable, writable, forbidden = etcdbackend.DefaultPrefix + "data/", "readable/", "writable/", "forbidden/"
	const compacted = 2
	u, ctx := startOldCluster(t), t.Context()
	for prefix, access := range map[string]clientv3.PermissionType{
		readable: clientv3.PermissionType(clientv3.PermRead), writable: clientv3.PermissionType(clientv3.PermWrite),
	} {
		_, err := u.root[0].RoleGrantPermission(ctx, appUser, prefix, clientv3.GetPrefixRangeEnd(prefix), access)
		servertest.Must(t, err)
		_, err = u.root[0].Put(ctx, prefix, "")
		servertest.Must(t, err)
	}
	_, err := u.root[0].Compact(ctx, compacted+1, clientv3.WithCompactPhysical())
	servertest.Must(t, err)

	writeThroughEachMember := func() {
		for _, member := range u.cluster.Members {
			guard := etcdbackend.NewGuard(connectToEtcd(t, clientv3.Config{
				Endpoints: []string{member.Addr}, Username: appUser, Password: etcdPassword, Logger: zap.NewNop(),
			}))
			for _, prefix := range []string{permitted, readable, writable, forbidden} {
				for name, op := range etcdtest.GuardedOperations(prefix, compacted) {
					_, err := guard.Write(ctx, etcdbackend.DefaultPrefix+"fence", 1, op)
					mustFail := prefix == forbidden || strings.HasSuffix(name, "revision")
					mustSucceed := prefix == permitted && !mustFail
					if mustFail && err == nil || mustSucceed && err != nil {
						t.Errorf("%s under %s: got %v", name, prefix, err)
					}
					u.wantSameHashes()
				}
			}
		}
	}
	writeThroughEachMember()
	servertest.Must(t, u.cluster.Upgrade(ctx, 0))
	writeThroughEachMember()
}

func startOldCluster(t *testing.T, flags ...string) *upgrade {
	t.Helper()
	opts := servertest.EtcdOptions{Old: true, Args: append(flags, "--bcrypt-cost=4")}
	u := &upgrade{t: t, cluster: servertest.EtcdMembersWith(t, 3, opts)}
	config := clientv3.Config{Endpoints: addrsOf(u.cluster.Members), Logger: zap.NewNop()}
	enableAuth(t, config)
	for _, endpoint := range config.Endpoints {
		u.root = append(u.root, connectToEtcd(t, clientv3.Config{
			Endpoints: []string{endpoint}, Username: "root", Password: etcdPassword, Logger: zap.NewNop(),
		}))
	}
	return u
}

func (u *upgrade) openFromURL() locker.Locker {
	url := strings.Replace(u.cluster.URL, "://", "://"+appUser+":"+etcdPassword+"@", 1)
	b, err := locker.OpenLocker(u.t.Context(), url, locker.Config{})
	servertest.Must(u.t, err)
	u.t.Cleanup(func() { _ = b.Close() })
	return b
}

func startUpgrade(t *testing.T, flags ...string) *upgrade {
	t.Helper()
	u := startOldCluster(t, flags...)
	own := connectToEtcd(t, clientv3.Config{
		Endpoints: addrsOf(u.cluster.Members), Username: appUser, Password: etcdPassword, Logger: zap.NewNop(),
	})
	onOwnClient, err := etcdbackend.New(t.Context(), own, etcdbackend.Options{})
	servertest.Must(t, err)
	t.Cleanup(func() { _ = onOwnClient.Close() })
	u.traffic = startTraffic(t, u.openFromURL(), onOwnClient)
	return u
}

// replaceMembers upgrades one member after the other, and plays an event before the first and after each.
func (u *upgrade) replaceMembers(event func()) {
	const renewalInterval = 5 * time.Second
	event()
	for i := range u.cluster.Members {
		before := u.version(i)
		u.traffic.burstDuring(func() { servertest.Must(u.t, u.cluster.Upgrade(u.t.Context(), i)) })
		if u.version(i) == before {
			u.t.Fatalf("member %d still runs %s", i, before)
		}
		event()
		u.wantSameHashes()
		sleep(u.t.Context(), renewalInterval)
		u.traffic.renewHeld()
	}
	u.traffic.stop()
	u.wantSameHashes()
}

func (u *upgrade) version(member int) string {
	status, err := u.root[member].Status(u.t.Context(), u.cluster.Members[member].Addr)
	servertest.Must(u.t, err)
	return status.Version
}

// changeRoles outdates every JWT just before a burst of acquires, and again before their releases.
func (u *upgrade) changeRoles() {
	const role = "unrelated"
	u.traffic.burst() // leaves idle leases, so that the next requests are joins
	_, err := u.root[0].RoleAdd(u.t.Context(), role)
	servertest.Must(u.t, err)
	u.traffic.burstAnd(func(granted int) {
		u.traffic.wantWholeBurst(granted)
		_, err := u.root[0].RoleDelete(u.t.Context(), role)
		servertest.Must(u.t, err)
	})
}

// fillDatabase makes a burst meet a full database, and then makes room as an operator would.
func (u *upgrade) fillDatabase() {
	ctx, root := u.t.Context(), u.root[0]
	u.traffic.burst() // leaves idle leases, because a full database grants none
	u.traffic.duringOutage(func() {
		var err error
		for err == nil {
			_, err = root.Put(ctx, "filler", strings.Repeat("x", 1<<20))
		}
		if !errors.Is(err, rpctypes.ErrNoSpace) {
			u.t.Fatal(err)
		}
		servertest.Eventually(u.t, "the alarm is raised", func() bool {
			list, err := root.AlarmList(ctx)
			servertest.Must(u.t, err)
			return len(list.Alarms) > 0
		})
		u.traffic.burstAnd(func(granted int) {
			if granted > 0 {
				u.t.Errorf("a full database has granted %d locks", granted)
			}
		})
		u.wantSameHashes()

		deleted, err := root.Delete(ctx, "filler")
		servertest.Must(u.t, err)
		_, err = root.Compact(ctx, deleted.Header.Revision, clientv3.WithCompactPhysical())
		servertest.Must(u.t, err)
		for i := range u.cluster.Members {
			u.shrink(i)
		}
		servertest.Eventually(u.t, "no alarm is left", func() bool {
			disarmed, err := root.AlarmDisarm(ctx, &clientv3.AlarmMember{})
			servertest.Must(u.t, err)
			return len(disarmed.Alarms) == 0
		})
	})
	u.traffic.burst()
}

// shrink defragments a member until its compaction, which runs in the background, has freed the filler.
func (u *upgrade) shrink(member int) {
	root, addr := u.root[member], u.cluster.Members[member].Addr
	servertest.Eventually(u.t, "the database has shrunk", func() bool {
		_, err := root.Defragment(u.t.Context(), addr)
		servertest.Must(u.t, err)
		status, err := root.Status(u.t.Context(), addr)
		servertest.Must(u.t, err)
		return status.DbSize < 1<<20
	})
}

// wantSameHashes compares the members' histories up to a revision that all have reached.
func (u *upgrade) wantSameHashes() {
	u.t.Helper()
	var revision int64
	var hashes []uint32
	for i, root := range u.root {
		read, err := root.Get(u.t.Context(), "any key") // waits until the member has applied the log
		servertest.Must(u.t, err)
		if i == 0 {
			revision = read.Header.Revision
		}
		if read.Header.Revision < revision {
			u.t.Fatalf("the members have diverged: member %d is at revision %d, behind %d", i, read.Header.Revision, revision)
		}
		hashed, err := root.HashKV(u.t.Context(), u.cluster.Members[i].Addr, revision)
		servertest.Must(u.t, err)
		hashes = append(hashes, hashed.Hash)
	}
	if hashes[0] != hashes[1] || hashes[0] != hashes[2] {
		u.t.Fatalf("the members have diverged: at revision %d their hashes are %v", revision, hashes)
	}
}
