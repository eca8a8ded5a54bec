package routine

import (
	"context"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend"
	"github.com/locker/locker/internal/test/servertest"
)

const (
	fleetPassword = etcdPassword
	fleetLogin    = appUser + ":" + fleetPassword + "@"
)

// singleServer returns what the deployments with one server have in common.
func singleServer(t *testing.T, server *servertest.Server, rawURL string) fleetServer {
	t.Helper()
	return fleetServer{open: fromURL(t, rawURL), restart: func() error { return server.Restart(t.Context()) }}
}

func fromURL(t *testing.T, rawURL string) func(dialFunc) (locker.Locker, error) {
	t.Helper()
	return func(dial dialFunc) (locker.Locker, error) {
		return locker.OpenLocker(t.Context(), rawURL, locker.Config{Dial: dial})
	}
}

func redisForFleet(t *testing.T) fleetServer {
	t.Helper()
	server := servertest.Redis(t, servertest.RedisOptions{Password: fleetPassword, Args: []string{"--appendonly", "yes"}})
	s := singleServer(t, server, "redis://:"+fleetPassword+"@"+server.Addr)
	s.neighbor = func() error {
		client := redis.NewClient(&redis.Options{Addr: server.Addr, Password: fleetPassword})
		defer client.Close()
		return client.Ping(t.Context()).Err()
	}
	s.maxLogins, s.maxConns = 2*locksPerClient, 2*locksPerClient // a renewal and its repeat each open one, of the server's 10,000
	return s
}

func advisoryForFleet(t *testing.T) fleetServer {
	t.Helper()
	s := postgresForFleet(t, "postgres")
	s.maxLogins, s.maxConns = 2, 2
	s.restartFrees = true
	return s
}

func postgresTableForFleet(t *testing.T) fleetServer {
	t.Helper()
	s := postgresForFleet(t, "postgres+table")
	s.maxLogins, s.maxConns = maxTableLogins, 2
	return s
}

// maxTableLogins includes the attempts that a full server refuses.
const maxTableLogins = 10

func postgresForFleet(t *testing.T, scheme string) fleetServer {
	t.Helper()
	server := servertest.Postgres(t, servertest.PostgresOptions{
		Args: []string{"-c", "max_connections=100", "-c", "password_encryption=md5"}, // the race detector slows SCRAM
		HBA:  "local all all trust\nhost all " + appUser + " 127.0.0.1/32 md5\nhost all all 127.0.0.1/32 trust\n",
	})
	exec(t, openDB(t, "pgx", server.URL),
		"CREATE ROLE "+appUser+" LOGIN PASSWORD '"+fleetPassword+"'", "GRANT ALL ON SCHEMA public TO "+appUser)
	rest := "://" + fleetLogin + server.Addr + "/postgres?sslmode=disable"
	s := singleServer(t, server, scheme+rest)
	s.neighbor = sqlNeighbor(t, "pgx", "postgres"+rest)
	return s
}

func mariaDBForFleet(t *testing.T) fleetServer {
	t.Helper()
	server := servertest.MariaDB(t, servertest.MariaDBOptions{Args: []string{"--max-connections=151"}})
	exec(t, openDB(t, "mysql", "root@tcp("+server.Addr+")/test"),
		"GRANT ALL ON test.* TO "+appUser+"@'127.0.0.1' IDENTIFIED BY '"+fleetPassword+"'")
	s := singleServer(t, server, strings.Replace(server.URL, "root@", fleetLogin, 1))
	s.neighbor = sqlNeighbor(t, "mysql", fleetLogin+"tcp("+server.Addr+")/test")
	s.maxLogins, s.maxConns = maxTableLogins, 2
	return s
}

func sqlNeighbor(t *testing.T, driver, source string) func() error {
	t.Helper()
	db := openDB(t, driver, source)
	db.SetMaxIdleConns(0)
	return func() error { return db.PingContext(t.Context()) }
}

// etcdForFleet starts three members, of which the leader restarts.
func etcdForFleet(t *testing.T, ownClient bool) fleetServer {
	t.Helper()
	cluster := servertest.EtcdThree(t)
	leader, err := cluster.Leader(t.Context())
	servertest.Must(t, err)
	config := clientv3.Config{Endpoints: addrsOf(cluster.Members), DialKeepAliveTime: 10 * time.Second, Logger: zap.NewNop()}
	enableAuth(t, config)
	config.Username, config.Password = appUser, fleetPassword
	neighbor := connectToEtcd(t, config)

	var forgotten, ofNeighbor int // logins
	s := fleetServer{open: fromURL(t, strings.Replace(cluster.URL, "://", "://"+fleetLogin, 1)), maxLogins: 3, maxConns: 3}
	s.logins = func() int { return servertest.EtcdLogins(t, cluster.Members...) + forgotten - ofNeighbor }
	s.restart = func() error {
		forgotten += servertest.EtcdLogins(t, cluster.Members[leader])
		return cluster.Members[leader].Restart(t.Context())
	}
	s.neighbor = func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		ofNeighbor++
		_, err := neighbor.Authenticate(ctx, appUser, fleetPassword)
		return err
	}
	if ownClient {
		s.open = func(dial dialFunc) (locker.Locker, error) { return onEtcdClient(t, config, dial) }
	}
	return s
}

func onEtcdClient(t *testing.T, config clientv3.Config, dial dialFunc) (locker.Locker, error) {
	t.Helper()
	config.DialOptions = []grpc.DialOption{grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
		return dial(ctx, "tcp", addr)
	})}
	client, err := clientv3.New(config)
	if err != nil {
		return nil, err
	}
	t.Cleanup(func() { _ = client.Close() })
	return etcdbackend.New(t.Context(), client, etcdbackend.Options{})
}
