package etcdbackend_test

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/metadata"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend"
	"github.com/locker/locker/internal/test/servertest"
)

// enableAuth adds the users root, writer and reader. The last two can access only the prefix.
func (f *fixture) enableAuth() {
	t, ctx := f.t, f.t.Context()
	for user, access := range map[string]clientv3.PermissionType{
		"root":   clientv3.PermissionType(clientv3.PermReadWrite),
		"writer": clientv3.PermissionType(clientv3.PermReadWrite),
		"reader": clientv3.PermissionType(clientv3.PermRead),
	} {
		must(t, errOf(f.admin.UserAdd(ctx, user, "s3cret")))
		must(t, errOf(f.admin.RoleAdd(ctx, user)))
		must(t, errOf(f.admin.RoleGrantPermission(ctx, user, f.prefix, clientv3.GetPrefixRangeEnd(f.prefix), access)))
		must(t, errOf(f.admin.UserGrantRole(ctx, user, user)))
	}
	must(t, errOf(f.admin.AuthEnable(ctx)))
	f.admin = newClient(t, clientv3.Config{
		Endpoints: []string{f.server.Addr}, TLS: f.server.TLS, Username: "root", Password: "s3cret",
	})
}

func (f *fixture) urlAs(user string) string {
	return "etcd://" + user + ":s3cret@" + f.server.Addr + "/" + f.prefix
}

func TestBadCredentials(t *testing.T) {
	t.Parallel()
	f := private(t)
	f.enableAuth()
	for rawURL, text := range map[string]string{
		f.url():                                 "requires a user",
		f.urlAs("nobody"):                       "check the user name and password",
		f.urlAs("reader"):                       "readwrite permission",
		"etcd://writer:wrong@" + f.server.Addr:  "check the user name and password",
		"etcd://writer:s3cret@" + f.server.Addr: "readwrite permission",
	} {
		wantPermanent(t, openError(t, rawURL), text)
	}
	f.wantClean()
}

func TestDocumentedPermissionsSuffice(t *testing.T) {
	t.Parallel()
	f := private(t)
	f.enableAuth()
	b := open(t, f.urlAs("writer"))
	wantFinding(t, b, "permissions", locker.SeverityOK, "")
	exercise(t, b)
}

// exercise uses every kind of request that locks need.
func exercise(t *testing.T, b *etcdbackend.Backend) {
	lease, lost := acquireWatched(t, b, "k")
	must(t, errOf(b.Extend(t.Context(), lease)))
	done := enqueue(t.Context(), t, b, request("k"))
	for holding, err := range b.List(t.Context()) {
		must(t, err)
		must(t, b.Break(t.Context(), holding))
	}
	must(t, servertest.Receive(t, done))
	if reason := servertest.Receive(t, lost); reason != locker.ReasonTaken {
		t.Errorf("reason = %v, want %v", reason, locker.ReasonTaken)
	}
	wantIs(t, b.Release(t.Context(), lease), locker.ErrLost)
}

func TestAuthEnabledWhileHeld(t *testing.T) {
	t.Parallel()
	f := private(t)
	anonymous, writer := f.open(), open(t, f.urlAs("writer"))
	denied, kept := acquire(t, anonymous, try("denied")), acquire(t, writer, try("kept"))
	f.enableAuth()
	must(t, errOf(writer.Extend(t.Context(), kept)))
	wantPermanent(t, errOf(anonymous.Acquire(t.Context(), try("k"))), "requires a user")
	wantPermanent(t, errOf(anonymous.Extend(t.Context(), denied)), "requires a user")
	wantFinding(t, anonymous, "permissions", locker.SeverityWarning, "requires a user")
}

// Without a token, the server takes the certificate's name for the user, and denies that one.
func TestAuthEnabledWithAClientCertificate(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := servertest.Etcd(t, servertest.EtcdOptions{ClientCert: true, Args: []string{"--bcrypt-cost=4"}})
	admin := newClient(t, clientv3.Config{Endpoints: []string{server.Addr}, TLS: server.TLS})
	f := &fixture{t: t, server: server, prefix: "locks/", admin: admin}
	cert, key := server.CertFiles()
	url := "etcds://writer:s3cret@" + server.Addr + "/locks/?ca=" + cert + "&cert=" + cert + "&key=" + key
	holder, idle := open(t, url), open(t, url)
	lease := acquire(t, holder, try("held"))
	f.enableAuth()

	// The call that meets the change may fail, but not the next.
	_, _ = holder.Extend(t.Context(), lease)
	must(t, errOf(holder.Extend(t.Context(), lease)))
	_, _ = idle.Acquire(t.Context(), try("first"))
	cycle(t, idle, "second")
}

func TestExtendAfterTokenExpiry(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	key := filepath.Join(t.TempDir(), "key")
	must(t, os.WriteFile(key, bytes.Repeat([]byte("k"), 32), 0o600))
	for name, setting := range map[string]string{
		"simple": "--auth-token-ttl=2",
		"jwt":    "--auth-token=jwt,sign-method=HS256,ttl=3s,priv-key=" + key,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := private(t, setting)
			f.enableAuth()
			b := open(t, f.urlAs("writer"))
			lease := acquire(t, b, try("k"))
			must(t, errOf(b.Extend(t.Context(), lease)))
			time.Sleep(4 * time.Second)
			must(t, errOf(b.Extend(t.Context(), lease)))
		})
	}
}

func TestWatchAfterTokenRevoked(t *testing.T) {
	t.Parallel()
	f := private(t)
	f.enableAuth()
	b := open(t, f.urlAs("writer"))
	exercise(t, b) // leaves both streams open
	must(t, errOf(f.admin.UserChangePassword(t.Context(), "writer", "s3cret")))
	exercise(t, b)
}

func TestRestartForgetsTokens(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	f := private(t)
	f.enableAuth()
	b := open(t, f.urlAs("writer"))
	lease := acquire(t, b, try("k"))
	done := enqueue(t.Context(), t, b, request("k"))
	must(t, f.server.Restart(t.Context()))
	cycle(t, b, "other")
	must(t, b.Release(t.Context(), lease))
	must(t, servertest.Receive(t, done))
}

func TestCallerMetadataIsNotSent(t *testing.T) {
	t.Parallel()
	var on, sent atomic.Bool
	b := shared(t).dial(intercept(&on, func(ctx context.Context, _ *pb.TxnRequest, send sender) error {
		sent.Store(true)
		if md, _ := metadata.FromOutgoingContext(ctx); len(md["authorization"]) > 0 {
			t.Errorf("etcd was sent %v", md)
		}
		return send(ctx)
	}))
	on.Store(true)
	ctx := metadata.AppendToOutgoingContext(t.Context(), "authorization", "Bearer secret")
	lease, err := b.Acquire(ctx, try("k"))
	must(t, err)
	must(t, b.Release(ctx, lease))
	if !sent.Load() {
		t.Error("no request was intercepted")
	}
}
