package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"

	_ "github.com/locker/locker/etcdbackend"
	"github.com/locker/locker/internal/test/servertest"
)

// The server writes to its disk without waiting for it, so that the libraries are measured and not the disk.
var etcdSystem = system{
	name: "etcd",
	start: func(ctx context.Context) (string, func() error, error) {
		s, err := servertest.StartEtcd(ctx, servertest.EtcdOptions{Private: true})
		if err != nil {
			return "", nil, err
		}
		return s.URL, s.Stop, nil
	},
	watch:     newEtcdMonitor,
	reference: "concurrency.Mutex",
	targets:   append(budget(0.9), etcdHandoffBudget...),
	held:      1000,
	peers: []peer{
		{name: ours, open: openLocker},
		{name: "concurrency.Mutex", module: "go.etcd.io/etcd/client/v3", open: openMutexes},
		{name: tickerName, open: openEtcdSession},
	},
}

func openEtcd(rawURL string) (*clientv3.Client, error) {
	host, err := hostOf(rawURL)
	if err != nil {
		return nil, err
	}
	return clientv3.New(clientv3.Config{Endpoints: []string{host}, Logger: zap.NewNop()})
}

// mutexes are etcd's own locks. Locks of one Session share its fate and its lease, and two for the same key do not exclude each other:
// so there are as many Sessions as locks of one key.
type mutexes struct {
	*clientv3.Client
	ttl      time.Duration
	mu       sync.Mutex
	sessions []*concurrency.Session
	used     map[string][]bool // by key, and by session
}

func openMutexes(_ context.Context, rawURL string, ttl time.Duration) (client, error) {
	c, err := openEtcd(rawURL)
	return &mutexes{Client: c, ttl: ttl, used: make(map[string][]bool)}, err
}

func (m *mutexes) lock(ctx context.Context, key string) (held, error) {
	i, session, err := m.session(key)
	if err != nil {
		return held{}, err
	}
	mutex := concurrency.NewMutex(session, key)
	if err := mutex.Lock(ctx); err != nil {
		m.free(key, i)
		return held{}, err
	}
	return held{unlock: func() error {
		defer m.free(key, i)
		return mutex.Unlock(context.WithoutCancel(ctx))
	}}, nil
}

// session is the first that has nothing to do with the key.
func (m *mutexes) session(key string) (i int, s *concurrency.Session, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	used := m.used[key]
	if i = slices.Index(used, false); i < 0 {
		i, used = len(used), append(used, false)
	}
	if i == len(m.sessions) {
		if s, err = concurrency.NewSession(m.Client, concurrency.WithTTL(int(m.ttl.Seconds()))); err != nil {
			return 0, nil, err
		}
		m.sessions = append(m.sessions, s)
	}
	used[i] = true
	m.used[key] = used
	return i, m.sessions[i], nil
}

func (m *mutexes) free(key string, i int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.used[key][i] = false
	if !slices.Contains(m.used[key], true) {
		delete(m.used, key)
	}
}

func (m *mutexes) close() error {
	var closing sync.WaitGroup
	for _, s := range m.sessions {
		closing.Go(func() { _ = s.Close() }) // or the server would be busy with their end in the next round
	}
	closing.Wait()
	return m.Close()
}

// etcdMonitor reads the server's own figures.
type etcdMonitor struct{ host, figures string }

func newEtcdMonitor(_ context.Context, rawURL string) (monitor, error) {
	host, err := hostOf(rawURL)
	return &etcdMonitor{host, "http://" + host + "/metrics"}, err
}

func (m *etcdMonitor) close() error { return nil }

func (m *etcdMonitor) version(ctx context.Context) (string, error) {
	c, err := openEtcd("etcd://" + m.host)
	if err != nil {
		return "", err
	}
	defer c.Close()
	status, err := c.Status(ctx, m.host)
	if err != nil {
		return "", err
	}
	return status.Version, nil
}

// connections counts the server's open files: those that are no connections do not come and go.
func (m *etcdMonitor) connections(ctx context.Context) (int, error) {
	n, err := m.sum(ctx, "process_open_fds ")
	return int(n), err
}

// commands counts the messages that clients send, those on streams too.
func (m *etcdMonitor) commands(ctx context.Context, span time.Duration) (int64, error) {
	before, err := m.sum(ctx, "grpc_server_msg_received_total{")
	if err != nil {
		return 0, err
	}
	settle(ctx, span)
	after, err := m.sum(ctx, "grpc_server_msg_received_total{")
	return int64(after - before), err
}

// sum adds the figures whose names begin so.
func (m *etcdMonitor) sum(ctx context.Context, name string) (total float64, err error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, m.figures, nil)
	if err != nil {
		return 0, err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	found := false
	lines := bufio.NewScanner(resp.Body)
	for lines.Scan() {
		line := lines.Text()
		if !strings.HasPrefix(line, name) {
			continue
		}
		var figure float64
		if _, err := fmt.Sscan(line[strings.LastIndexByte(line, ' ')+1:], &figure); err != nil {
			return 0, err
		}
		total, found = total+figure, true
	}
	if err := lines.Err(); err != nil || !found {
		return 0, errors.Join(err, fmt.Errorf("the server reports no metric with prefix %q", name))
	}
	return total, nil
}
