package topology

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/redisbackend/internal/notify"
	"github.com/locker/locker/redisbackend/internal/script"
	"github.com/locker/locker/redisbackend/internal/transport"
)

// A Sentinel that does not reply is asked again after minFollowDelay to maxFollowDelay. The other
// Sentinels usually announce the same failover meanwhile.
const minFollowDelay, maxFollowDelay = 500 * time.Millisecond, time.Second

// sentinel is a Router for the primary that Sentinels name.
//
// It asks all Sentinels at once and follows the highest configuration epoch, which go-redis's
// failover client does not compare. It disconnects from a replaced primary at once, because a
// partitioned one would go on renewing locks that its successor grants to others.
type sentinel struct {
	name      string
	cfg       transport.Config // for the primary
	sentinels []*transport.Node
	replicas  int
	gate      *backend.Gate
	refresh   refresher

	mu      sync.Mutex
	primary *transport.Node
	epoch   int
}

// sentinelView is what one Sentinel reports.
type sentinelView struct {
	primary         string
	epoch, replicas int
}

// OpenSentinel returns a Router for the primary with the given name.
func OpenSentinel(ctx context.Context, primary, sentinels transport.Config, addrs []string, name string) (Router, error) {
	s := &sentinel{
		name: name, cfg: primary, sentinels: dialAll(sentinels, addrs),
		gate: backend.NewGate(), refresh: make(refresher, 1),
	}
	if err := s.reload(ctx); err != nil {
		s.Close()
		return nil, err
	}
	s.refresh.start(s.gate, s.reload)
	for _, n := range s.sentinels {
		s.watch(n)
	}
	return s, nil
}

// watch queries a Sentinel whenever it announces a failover or may have announced one.
func (s *sentinel) watch(n *transport.Node) {
	announced := make(refresher, 1)
	s.gate.Go(notify.Subscription{
		Source:      n,
		Channel:     "+switch-master",
		OnSubscribe: func(bool) { announced.request() },
		OnMessage: func(payload string) {
			if strings.HasPrefix(payload, s.name+" ") {
				announced.request()
			}
		},
	}.Run)
	s.gate.Go(func(ctx context.Context) {
		for {
			select {
			case <-announced:
				s.follow(ctx, n)
			case <-ctx.Done():
				return
			}
		}
	})
}

// follow queries a Sentinel until it replies, because announcements are not repeated.
func (s *sentinel) follow(ctx context.Context, n *transport.Node) {
	for {
		view, err := s.ask(ctx, n)
		if err == nil {
			s.adopt(view, view.epoch)
		}
		if !errors.Is(err, locker.ErrUnavailable) {
			return
		}
		if !pace.Sleep(ctx, pace.Between(minFollowDelay, maxFollowDelay)) {
			return
		}
	}
}

// reload asks all Sentinels. A minority suffices if no more of them reply.
func (s *sentinel) reload(ctx context.Context) error {
	primary, known := s.current()
	newest := func(views []sentinelView) sentinelView {
		return slices.MaxFunc(views, func(a, b sentinelView) int { return cmp.Compare(a.epoch, b.epoch) })
	}
	views, errs := transport.Survey[sentinelView]{
		Ask: s.ask, Need: 1,
		Enough: func(views []sentinelView) bool {
			return len(views) > len(s.sentinels)/2 && newest(views).epoch >= known
		},
	}.Run(ctx, s.sentinels)
	if len(views) == 0 {
		return fmt.Errorf("no Sentinel named the primary: %w", transport.Join(errs))
	}
	if primary == nil {
		for _, view := range views {
			s.replicas = max(s.replicas, view.replicas)
		}
	}
	view := newest(views)
	if len(views) == len(s.sentinels) {
		s.adopt(view, max(view.epoch, known)) // if all report a lower epoch, they were rebuilt
	} else {
		s.adopt(view, view.epoch)
	}
	return nil
}

// adopt switches to the view's primary, unless the current epoch is greater than supersedes.
func (s *sentinel) adopt(view sentinelView, supersedes int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.epoch > supersedes {
		return
	}
	s.epoch = view.epoch
	if s.primary != nil {
		if s.primary.Addr == view.primary {
			return
		}
		s.primary.Abort()
	}
	s.primary = transport.Dial(s.cfg.At(view.primary))
}

func (s *sentinel) ask(ctx context.Context, n *transport.Node) (sentinelView, error) {
	view, err := transport.Query(ctx, n, func(ctx context.Context, client redis.UniversalClient) (view sentinelView, _ error) {
		// The epoch is read first, so that it is never newer than the address.
		details := redis.NewMapStringStringCmd(ctx, "sentinel", "master", s.name)
		addr := redis.NewStringSliceCmd(ctx, "sentinel", "get-master-addr-by-name", s.name)
		pipe := client.Pipeline()
		_ = pipe.BatchProcess(ctx, details, addr)
		_, err := pipe.Exec(ctx)
		switch {
		case len(addr.Val()) == 2: // the user may lack permission for the details
		case errors.Is(addr.Err(), redis.Nil), err == nil:
			return view, fmt.Errorf("unknown primary %q (check the URL's path)", s.name)
		default:
			return view, err
		}
		view.primary = net.JoinHostPort(addr.Val()[0], addr.Val()[1])
		view.epoch, _ = strconv.Atoi(details.Val()["config-epoch"])
		view.replicas, _ = strconv.Atoi(details.Val()["num-slaves"])
		return view, nil
	})
	if transport.HasCode(err, "NOAUTH", "WRONGPASS", "NOPERM") {
		err = errors.New("the Sentinel denied access (check sentinel_user and sentinel_password)")
	}
	return view, err
}

func (s *sentinel) current() (primary *transport.Node, epoch int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.primary, s.epoch
}

func (s *sentinel) Do(ctx context.Context, calls ...script.Call) []transport.Result {
	primary, _ := s.current()
	results := primary.Do(ctx, calls...)
	s.refresh.check(primary, results[0])
	if successor, _ := s.current(); successor != primary {
		repeatOn(ctx, successor, calls, results)
	}
	return results
}

// repeatOn repeats the calls that a failover has interrupted, and replaces their results.
func repeatOn(ctx context.Context, successor *transport.Node, calls []script.Call, results []transport.Result) {
	repeats := make(map[int]*transport.Request)
	for i, res := range results {
		if errors.Is(res.Err, locker.ErrUnavailable) {
			repeats[i] = &successor.Start(ctx, calls[i])[0]
		}
	}
	for i, request := range repeats {
		res := request.Wait()
		res.Stray = res.Stray || results[i].Stray
		results[i] = res
	}
}

func (s *sentinel) Owner(string) string {
	primary, _ := s.current()
	return primary.Addr
}

func (s *sentinel) Subscribe(ctx context.Context, channel string) (transport.Subscription, error) {
	primary, _ := s.current()
	return primary.Subscribe(ctx, channel)
}

func (s *sentinel) Primaries(context.Context) ([]*transport.Node, error) {
	primary, _ := s.current()
	return []*transport.Node{primary}, nil
}

func (s *sentinel) Failover() Failover { return Failover{Automatic: true, Candidates: s.replicas} }

func (s *sentinel) Close() {
	s.gate.Close()
	s.gate.Wait()
	for _, n := range s.sentinels {
		n.Close()
	}
	if primary, _ := s.current(); primary != nil {
		primary.Close()
	}
}
