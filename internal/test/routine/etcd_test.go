package routine

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/locker/locker/etcdbackend"
	"github.com/locker/locker/internal/test/servertest"
)

const etcdPassword = "secret"

func startEtcd(t *testing.T, useTLS bool) *deployment {
	t.Helper()
	cluster := servertest.EtcdMembersWith(t, 3, servertest.EtcdOptions{TLS: useTLS, Args: []string{"--bcrypt-cost", "4"}})
	config := clientv3.Config{Endpoints: addrsOf(cluster.Members), Logger: zap.NewNop()}
	d := &deployment{
		url:         strings.Replace(cluster.URL, "://", "://"+appUser+":"+etcdPassword+"@", 1),
		endpoint:    cluster.Members[0].Addr,
		failing:     startLeaderless(t, cluster.Members[0]),
		urlTimesOut: true,

		outlastsRefusal: true,
	}
	if useTLS {
		var file string
		file, config.TLS = trustAll(t, cluster.Members)
		d.url += "?ca=" + url.QueryEscape(file)
	}
	enableAuth(t, config)
	config.Username, config.Password = "root", etcdPassword
	root := connectToEtcd(t, config)

	d.onOwnClient = func(t *testing.T, dial dialFunc) (ownClient, error) {
		t.Helper()
		own := config
		own.Username = appUser
		own.DialOptions = []grpc.DialOption{grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			return dial(ctx, "tcp", addr)
		})}
		own.Endpoints = config.Endpoints[1:] // the application's login must not meet the event
		client := connectToEtcd(t, own)
		client.SetEndpoints(config.Endpoints...)
		b, err := etcdbackend.New(t.Context(), client, etcdbackend.Options{})
		return ownClient{Locker: b}, err
	}
	d.newToken = action{play: func(s *scene) {
		_, err := root.UserChangePassword(s.ctx, appUser, etcdPassword)
		servertest.Must(s.t, err)
	}}
	d.switchover = action{once: true, keepsLocks: true, play: func(s *scene) { moveLeader(s, config) }}
	return d
}

func connectToEtcd(t *testing.T, config clientv3.Config) *clientv3.Client {
	t.Helper()
	client, err := clientv3.New(config)
	servertest.Must(t, err)
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// trustAll returns a file and a configuration with the members' certificates.
func trustAll(t *testing.T, members []*servertest.Server) (file string, _ *tls.Config) {
	t.Helper()
	var all []byte
	for _, member := range members {
		cert, _ := member.CertFiles()
		pem, err := os.ReadFile(cert)
		servertest.Must(t, err)
		all = append(all, pem...)
	}
	file = filepath.Join(t.TempDir(), "ca.pem")
	servertest.Must(t, os.WriteFile(file, all, 0o600))
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(all)
	return file, &tls.Config{RootCAs: pool}
}

func enableAuth(t *testing.T, config clientv3.Config) {
	t.Helper()
	client, ctx := connectToEtcd(t, config), t.Context()
	for _, user := range []string{"root", appUser} {
		_, addErr := client.UserAdd(ctx, user, etcdPassword)
		_, roleErr := client.RoleAdd(ctx, user)
		_, grantErr := client.UserGrantRole(ctx, user, user)
		servertest.Must(t, errors.Join(addErr, roleErr, grantErr))
	}
	from, end := etcdbackend.DefaultPrefix, clientv3.GetPrefixRangeEnd(etcdbackend.DefaultPrefix)
	_, permitErr := client.RoleGrantPermission(ctx, appUser, from, end, clientv3.PermissionType(clientv3.PermReadWrite))
	_, enableErr := client.AuthEnable(ctx)
	servertest.Must(t, errors.Join(permitErr, enableErr))
}

// moveLeader asks the leader to hand over to another member.
func moveLeader(s *scene, config clientv3.Config) {
	root := connectToEtcd(s.t, config)
	var successor uint64
	for _, endpoint := range root.Endpoints() {
		status, err := root.Status(s.ctx, endpoint)
		servertest.Must(s.t, err)
		if status.Leader == status.Header.MemberId {
			config.Endpoints = []string{endpoint}
		} else {
			successor = status.Header.MemberId
		}
	}
	_, err := connectToEtcd(s.t, config).MoveLeader(s.ctx, successor)
	servertest.Must(s.t, err)
}

// startLeaderless returns the address of a server that answers as a member does that has lost its
// peers. It has the certificate of like, if that has one.
func startLeaderless(t *testing.T, like *servertest.Server) string {
	t.Helper()
	opts := []grpc.ServerOption{
		grpc.UnknownServiceHandler(func(any, grpc.ServerStream) error { return rpctypes.ErrGRPCNoLeader }),
	}
	if like.TLS != nil {
		creds, err := credentials.NewServerTLSFromFile(like.CertFiles())
		servertest.Must(t, err)
		opts = append(opts, grpc.Creds(creds))
	}
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	servertest.Must(t, err)
	server := grpc.NewServer(opts...)
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(server.Stop)
	return listener.Addr().String()
}
