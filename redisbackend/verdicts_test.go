package redisbackend

import (
	"context"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker/internal/servertest"
)

// These tests are about whom to believe when not all answer.

// played is a hook that answers in the place of a server.
type played func(ctx context.Context, cmds []redis.Cmder) error

func (played) DialHook(next redis.DialHook) redis.DialHook          { return next }
func (played) ProcessHook(next redis.ProcessHook) redis.ProcessHook { return next }
func (p played) ProcessPipelineHook(redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return redis.ProcessPipelineHook(p)
}

// TestLoneOldSentinel: one of three Sentinels answers, and knows less than was known before. The others are silent, which is no agreement.
func TestLoneOldSentinel(t *testing.T) {
	t.Parallel()
	var clients []*redis.Client
	for i := range 3 {
		c := redis.NewClient(&redis.Options{Addr: "127.0.0.1:1"})
		t.Cleanup(func() { _ = c.Close() })
		c.AddHook(played(func(ctx context.Context, cmds []redis.Cmder) error {
			if i > 0 {
				<-ctx.Done()
				return ctx.Err()
			}
			cmds[0].(*redis.StringSliceCmd).SetVal([]string{"old", "6379"})
			cmds[1].(*redis.MapStringStringCmd).SetVal(map[string]string{"config-epoch": "4"})
			return nil
		}))
		clients = append(clients, c)
	}
	s := newSentinels("m", clients, &dialer{})
	defer s.close(func() {})
	s.latest = verdict{primary: "new:6379", epoch: 5}
	if addr, err := s.find(t.Context()); err != nil || addr != "new:6379" {
		t.Errorf("the primary is said to be %s (%v)", addr, err)
	}
}

// TestClusterIsSetUpAnew: a cluster was made anew, and counts its epochs from the beginning.
func TestClusterIsSetUpAnew(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	bus, err := servertest.FreePort(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	server := servertest.Redis(t, servertest.RedisOptions{Private: true, Args: []string{"--cluster-enabled", "yes", "--cluster-port", strconv.Itoa(bus)}})
	client := redis.NewClient(&redis.Options{Addr: server.Addr})
	t.Cleanup(func() { _ = client.Close() })
	if err := client.ClusterAddSlotsRange(t.Context(), 0, slotCount-1).Err(); err != nil {
		t.Fatal(err)
	}
	for client.ClusterInfo(t.Context()).Val() == "" || field(client.ClusterInfo(t.Context()).Val(), "cluster_state") != "ok" {
		time.Sleep(time.Millisecond)
	}
	const gone = "127.0.0.1:1"
	second := strings.Replace(server.Addr, "127.0.0.1", "localhost", 1)
	for _, seeds := range [][]string{
		{server.Addr, second},
		{server.Addr}, // it may be cut off from the others, and not know it yet
	} {
		s := newShards(seeds, &redis.Options{PoolSize: 2, MaxRetries: -1}, 0)
		s.epoch = 12
		s.mu.Lock()
		s.slots[slotOf("any")] = s.node(gone)
		s.mu.Unlock()
		if err := s.load(t.Context()); err != nil {
			t.Error(err)
		}
		if n := s.of("any"); (n.addr != gone) != (len(seeds) > 1) { // it is known by the name under which it answered first
			t.Errorf("with the servers %q calls go to %s", seeds, n.addr)
		}
		s.close()
		_ = s.closeClients()
		s.wait()
	}
}

// TestDecidedRound: most servers have answered before it is decided. From then on the others have a moment only.
func TestDecidedRound(t *testing.T) {
	t.Parallel()
	rd := &round{redlock: &Redlock{closed: make(chan struct{})}, began: time.Now(), answers: make(chan *call, 3), open: 3, majority: 1, straggle: 10 * time.Second}
	for range 2 { // with the second one it waits for the rest already
		time.AfterFunc(10*time.Millisecond, func() { rd.answers <- new(call) })
		if c, err := rd.next(t.Context()); c == nil || err != nil {
			t.Fatalf("got %v, %v", c, err)
		}
	}
	rd.decided()
	if c, err := rd.next(t.Context()); c != nil || err != nil || time.Since(rd.began) > 5*time.Second {
		t.Errorf("got %v, %v after %v", c, err, time.Since(rd.began))
	}
}
