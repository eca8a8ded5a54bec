//go:build unix

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
	_ "github.com/locker/locker/etcdbackend"
	_ "github.com/locker/locker/filebackend"
	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/internal/test/servertest"
	_ "github.com/locker/locker/kubebackend"
	_ "github.com/locker/locker/pgbackend"
	_ "github.com/locker/locker/redisbackend"
	_ "github.com/locker/locker/sqlbackend/mysql"
	_ "github.com/locker/locker/sqlbackend/postgres"
)

// target is the system under test: servers that this program has started, or existing servers at a
// URL, which get no faults.
type target struct {
	name, url string
	given     bool // the servers were named by -url
	members   []*servertest.Server
	leads     func(ctx context.Context, member int) (bool, error) // nil if there is no leader
	keeps     bool                                                // a restart gives no key two holders
	warmUp    time.Duration                                       // how long new servers refuse to grant locks
	immortal  func(context.Context, *servertest.Server) ([]string, error)
	stop      func() error

	bystanders int // goroutines in each worker that only add load
	// covered returns an error if the run has not tested what the target is for. It may be nil.
	covered func(ctx context.Context, keyPrefix string) error
}

// starter starts the servers of one backend.
type starter struct {
	name  string
	start func(ctx context.Context, ttl time.Duration) (*target, error)
}

// backends lists the backends that are tested by default.
var backends = []starter{
	{"redis", func(ctx context.Context, _ time.Duration) (*target, error) {
		// Each restart loses all locks, which excuses no overlap.
		t, err := single(servertest.StartRedis(ctx, servertest.RedisOptions{Args: []string{"--appendonly", "no"}}))
		if err == nil {
			t.keeps, t.immortal = true, immortalRedis
		}
		return t, err
	}},
	{"redlock", startRedlock},
	{"etcd", func(ctx context.Context, _ time.Duration) (*target, error) {
		c, err := servertest.StartEtcdCluster(ctx, 3)
		if err != nil {
			return nil, err
		}
		return &target{url: c.URL, members: c.Members, leads: c.Leads, immortal: immortalEtcd, stop: c.Stop}, nil
	}},
	{"postgres", func(ctx context.Context, _ time.Duration) (*target, error) {
		t, err := single(servertest.StartPostgres(ctx, servertest.PostgresOptions{Private: true, Args: []string{
			"-c", "log_lock_waits=on", "-c", "deadlock_timeout=100ms", // longer waits are logged
			"-c", "log_connections=on", "-c", "log_disconnections=on", "-c", "log_min_duration_statement=500ms",
		}}))
		if err == nil {
			t.immortal = immortalPostgres
		}
		return t, err
	}},
	{"postgres-table", startPostgresTable},
	{"mariadb", func(ctx context.Context, _ time.Duration) (*target, error) {
		t, err := single(servertest.StartMariaDB(ctx, servertest.MariaDBOptions{}))
		if err == nil {
			t.keeps = true
		}
		return t, err
	}},
	{"file", startFile},
}

// allBackends adds the backends that run only if they are named, because their servers are slow to
// build, or their load would disturb the others.
var allBackends = append(slices.Clip(backends), starter{"kubernetes", startKubernetes}, starter{"postgres-table-busy", startBusyTable})

func backendNames(list []starter) string {
	var names []string
	for _, b := range list {
		names = append(names, b.name)
	}
	return strings.Join(names, ",")
}

func single(s *servertest.Server, err error) (*target, error) {
	if err != nil {
		return nil, err
	}
	return &target{url: s.URL, members: []*servertest.Server{s}, stop: s.Stop}, nil
}

func startPostgresTable(ctx context.Context, _ time.Duration) (*target, error) {
	t, err := single(servertest.StartPostgres(ctx, servertest.PostgresOptions{Private: true}))
	if err == nil {
		t.url, t.keeps = strings.Replace(t.url, "://", "+table://", 1), true
	}
	return t, err
}

func startRedlock(ctx context.Context, ttl time.Duration) (*target, error) {
	g, err := servertest.StartRedisGroup(ctx, 5)
	if err != nil {
		return nil, err
	}
	// Acknowledged writes survive every crash that this program can cause.
	quarantine := max(time.Second, 2*ttl)
	url := fmt.Sprintf("%s?durable=true&quarantine=%v", g.URL, quarantine)
	return &target{url: url, members: g.Members, warmUp: quarantine, immortal: immortalRedis, stop: g.Stop}, nil
}

func startKubernetes(ctx context.Context, _ time.Duration) (*target, error) {
	k, err := servertest.StartKubernetes(ctx)
	if err != nil {
		return nil, err
	}
	return &target{url: k.URL, members: []*servertest.Server{k.Server}, keeps: true, stop: k.Stop}, nil
}

// startFile creates a lock directory, in memory if possible. On a disk, every operation waits for
// the journal.
func startFile(context.Context, time.Duration) (*target, error) {
	folder, err := os.MkdirTemp("/dev/shm", "locker-torture-")
	if err != nil {
		folder, err = os.MkdirTemp("", "locker-torture-")
	}
	if err != nil {
		return nil, err
	}
	return &target{url: "file://" + folder, stop: func() error { return os.RemoveAll(folder) }}, nil
}

// open opens a Locker whose traffic goes through net. A backend without connections is wrapped.
func open(ctx context.Context, url string, net *conformance.Network) (locker.Locker, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	l, err := locker.OpenLocker(ctx, url, locker.Config{Dial: net.DialContext})
	if err == nil && strings.HasPrefix(url, "file:") {
		l = net.Wrap(l)
	}
	return l, err
}

// wait waits until a lock can be acquired, and returns the backend's capabilities.
func (t *target) wait(ctx context.Context, key string) (caps locker.Capabilities, err error) {
	net := conformance.NewNetwork()
	l, err := open(ctx, t.url, net)
	if err != nil {
		return caps, err
	}
	defer func() { err = errors.Join(err, l.Close(), net.Close()) }()
	for until := time.Now().Add(2 * t.warmUp); ; pace.Sleep(ctx, 50*time.Millisecond) {
		if err := tryLock(ctx, l, key); err == nil || time.Now().After(until) || ctx.Err() != nil {
			return l.Capabilities(), err
		}
	}
}

// keepLogs copies the logs of the private servers to the directory of the histories.
func (t *target) keepLogs(folder string) error {
	var errs []error
	for i, s := range t.members {
		log, err := os.ReadFile(s.LogFile())
		if err == nil {
			err = os.WriteFile(filepath.Join(folder, fmt.Sprintf("%s-%d.log", t.name, i+1)), log, 0o644)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// tryLock acquires a key and releases it.
func tryLock(ctx context.Context, l locker.Locker, key string) error {
	client, err := locker.New(l, locker.WithHolder("torture, looking"), locker.WithTTL(800*time.Millisecond)) // less than any quarantine
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	lock, err := client.Acquire(ctx, key, locker.WithNoWait())
	if err != nil {
		return err
	}
	return lock.Release(ctx)
}
