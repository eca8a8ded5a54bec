package topology

import (
	"context"
	"net"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/redisbackend/internal/transport"
)

func TestMostReplicasCountsFailedOnes(t *testing.T) {
	const nodes = `a 127.0.0.1:1@2 myself,master - 0 0 1 connected 0-8191
b 127.0.0.1:3@4 master - 0 0 2 connected 8192-16383
c 127.0.0.1:5@6 slave a 0 0 1 connected
d 127.0.0.1:7@8 slave,fail a 1 1 1 disconnected
e 127.0.0.1:9@10 slave b 0 0 2 connected
`
	if most := mostReplicas(nodes); most != 2 {
		t.Errorf("%d replicas, want 2", most)
	}
}

func TestChoose(t *testing.T) {
	view := func(id string, epoch int) *layout {
		return &layout{hashSlots: make([]redis.ClusterSlot, 1), ids: []string{id}, epoch: epoch}
	}
	known, older, newer, foreign := view("a", 5), view("a", 1), view("a", 6), view("b", 50)
	for name, c := range map[string]struct {
		found []*layout
		seeds int
		want  *layout
	}{
		"one stale seed":      {[]*layout{older}, 1, nil},
		"restored":            {[]*layout{older, older}, 2, older},
		"rebuilt":             {[]*layout{foreign}, 1, foreign},
		"only a former seed":  {[]*layout{foreign}, 3, nil},
		"outvoted former one": {[]*layout{foreign, older, newer}, 3, newer},
	} {
		if got, err := choose(known, c.found, c.seeds); got != c.want {
			t.Errorf("%s: got %+v, %v; want %+v", name, got, err, c.want)
		}
	}
}

func TestNodeAddr(t *testing.T) {
	for reply, want := range map[string]string{
		"node:7000": "node:7000", "::1:7000": "[::1]:7000", "[::1]:7000": "[::1]:7000",
		":7000": "origin:7000", "?:7000": "origin:7000",
	} {
		if got := nodeAddr(reply, "origin:1"); got != want {
			t.Errorf("%q leads to %q, want %q", reply, got, want)
		}
	}
}

// staleSentinel is a hook that reports an old primary, or hangs.
type staleSentinel struct{ hangs bool }

func (staleSentinel) DialHook(next redis.DialHook) redis.DialHook { return next }

// ProcessHook replies to HELLO in place of the old primary.
func (staleSentinel) ProcessHook(redis.ProcessHook) redis.ProcessHook {
	return func(_ context.Context, cmd redis.Cmder) error {
		cmd.(*redis.Cmd).SetVal([]any{"role", "master"})
		return nil
	}
}

func (s staleSentinel) ProcessPipelineHook(redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(ctx context.Context, cmds []redis.Cmder) error {
		if s.hangs {
			<-ctx.Done()
			return ctx.Err()
		}
		cmds[0].(*redis.MapStringStringCmd).SetVal(map[string]string{"config-epoch": "4"})
		cmds[1].(*redis.StringSliceCmd).SetVal([]string{"old", "6379"})
		return nil
	}
}

func TestLowerEpochIsNotTakenFromOneSentinel(t *testing.T) {
	for replying, want := range map[int]string{1: "new:6379", 3: "old:6379"} {
		s := &sentinel{gate: backend.NewGate(), choice: newChoice(3)}
		s.cfg = transport.Config{
			Redis: redis.Options{Dialer: func(context.Context, string, string) (net.Conn, error) {
				conn, _ := net.Pipe()
				return conn, nil
			}},
			Check: func(context.Context, *redis.Client) error { return nil },
			NewClient: func(opts *redis.Options) *redis.Client {
				client := redis.NewClient(opts)
				client.AddHook(staleSentinel{hangs: len(opts.Addr) > replying})
				return client
			},
		}
		s.monitored.witness = newWitness(s.gate, "the Sentinels", s.reload)
		s.sentinels = dialAll(s.cfg, []string{"s", "ss", "sss"})
		s.hear(sentinelView{configuration: configuration{"new:6379", 5}, announced: true})
		if err := s.reload(t.Context()); err != nil || s.primary.Addr != want {
			t.Errorf("with %d replies the primary is %s (%v), want %s", replying, s.primary.Addr, err, want)
		}
		s.Close()
	}
}

func TestSameCluster(t *testing.T) {
	known := &layout{ids: []string{"a", "b", "c"}}
	for name, test := range map[string]struct {
		ids  []string
		want bool
	}{
		"a node was replaced":             {[]string{"a", "b", "x"}, true},
		"the cluster grew":                {[]string{"a", "b", "c", "w", "x", "y", "z"}, true},
		"the cluster shrank":              {[]string{"a"}, true},
		"a node moved to another cluster": {[]string{"c", "x", "y"}, false},
	} {
		if got := known.sameCluster(&layout{ids: test.ids}); got != test.want {
			t.Errorf("%s: sameCluster = %v, want %v", name, got, test.want)
		}
	}
}
