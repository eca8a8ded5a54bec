package topology

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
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

const (
	// secondOpinionTimeout is how long the other Sentinels get to reply when one disagrees with the choice.
	secondOpinionTimeout = time.Second
	// roleTimeout is how long a disputed primary gets to confirm its role, including the connection.
	roleTimeout = 2 * time.Second
	// maxVouchTime limits how long the Sentinels' word lasts if they are slow to replace a primary.
	maxVouchTime = 3 * vouchTime
)

// sentinel is a Router for the primary that Sentinels name.
//
// It compares the replies of all Sentinels, while go-redis's failover client follows the first that
// replies; see [choice]. It disconnects from a replaced primary at once, because a partitioned one would
// go on renewing locks that its successor grants to others.
type sentinel struct {
	name      string
	cfg       transport.Config // for the primary
	login     transport.Config // for the Sentinels
	sentinels []*transport.Node
	replicas  int
	gate      *backend.Gate
	refresh   refresher
	monitored monitored
	demoted   atomic.Pointer[transport.Node] // a primary that has replied READONLY since the last reload

	mu      sync.Mutex
	choice  choice
	primary *transport.Node // the one that choice names
}

// OpenSentinel returns a Router for the primary with the given name.
func OpenSentinel(ctx context.Context, primary, sentinels transport.Config, addrs []string, name string) (Router, error) {
	s := &sentinel{
		name: name, cfg: primary, login: sentinels, sentinels: dialAll(sentinels, addrs),
		gate: backend.NewGate(), refresh: make(refresher, 1), choice: newChoice(len(addrs)),
	}
	s.monitored.witness = newWitness(s.gate, "the Sentinels", s.reload)
	s.monitored.witness.asked = time.Now()
	if err := s.reload(ctx); err != nil {
		s.Close()
		return nil, err
	}
	if s.replicas > 0 { // a short-lived process need not count them
		s.monitored.replicas = s.replicas
		s.monitored.counted = time.Now()
	}
	s.refresh.start(s.gate, s.reload)
	for _, n := range s.sentinels {
		s.watch(n)
	}
	return s, nil
}

// watch queries a Sentinel whenever it announces a failover or may have announced one.
func (s *sentinel) watch(n *transport.Node) {
	announced, subscribed := make(refresher, 1), make(refresher, 1)
	s.gate.Go(notify.Subscription{
		Source:      n,
		Channel:     "+switch-master",
		OnSubscribe: func(bool) { subscribed.request() },
		OnMessage: func(payload string) {
			if strings.HasPrefix(payload, s.name+" ") {
				announced.request()
			}
		},
	}.Run)
	s.gate.Go(func(ctx context.Context) { s.followEach(ctx, n, announced, true) })
	s.gate.Go(func(ctx context.Context) { s.followEach(ctx, n, subscribed, false) })
}

// followEach calls follow for each request, until ctx is done.
func (s *sentinel) followEach(ctx context.Context, n *transport.Node, requests refresher, announced bool) {
	for {
		select {
		case <-requests:
			s.follow(ctx, n, announced)
		case <-ctx.Done():
			return
		}
	}
}

// follow queries a Sentinel until it replies, because announcements are not repeated. If it disagrees
// with the choice, follow asks the others too.
func (s *sentinel) follow(ctx context.Context, n *transport.Node, announced bool) {
	view, err := s.ask(ctx, n)
	for errors.Is(err, locker.ErrUnavailable) && pace.Sleep(ctx, pace.Between(minFollowDelay, maxFollowDelay)) {
		view, err = s.ask(ctx, n)
	}
	if err != nil {
		return
	}
	view.announced = announced
	if agreed := s.hear(view); !agreed {
		others := slices.DeleteFunc(slices.Clone(s.sentinels), func(other *transport.Node) bool { return other == n })
		_ = s.survey(ctx, others, view) // it cannot fail, since it has a view
	}
}

// hear follows an announced failover, and reports whether view agreed with the choice before that.
func (s *sentinel) hear(view sentinelView) (agreed bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	agreed = view.configuration == s.choice.configuration
	s.choice.announce(view)
	s.connect()
	return agreed
}

// reload asks all Sentinels. A minority suffices if no more of them reply.
func (s *sentinel) reload(ctx context.Context) error { return s.survey(ctx, s.sentinels) }

// survey updates the choice from the views of nodes, and those that were heard from other Sentinels.
func (s *sentinel) survey(ctx context.Context, nodes []*transport.Node, heard ...sentinelView) error {
	primary, known := s.current()
	p := poll{demoted: primary != nil && s.demoted.Swap(nil) == primary}
	began := time.Now()
	asking := ctx
	if len(heard) > 0 { // Survey waits long for a first reply, and the other Sentinels may be silent
		var cancel context.CancelFunc
		asking, cancel = context.WithTimeout(ctx, secondOpinionTimeout)
		defer cancel()
	}
	ask := s.ask
	if s.hearsAppeal() {
		ask = s.askAfresh
	}
	replies, errs := transport.Survey[sentinelView]{
		Ask: ask, Need: 1,
		Enough: func(replies []sentinelView) bool {
			majority, ok := majorityOf(slices.Concat(heard, replies), len(s.sentinels))
			return ok && majority.epoch >= known
		},
	}.Run(asking, nodes)
	p.views = slices.Concat(heard, replies)
	if len(p.views) == 0 {
		return fmt.Errorf("no Sentinel named the primary: %w", transport.Join(errs))
	}
	s.vouch(p.views, began)
	if primary == nil {
		for _, view := range p.views {
			s.replicas = max(s.replicas, view.replicas)
		}
	}
	if addr, ok := s.challenger(p.views); ok && !s.isPrimary(ctx, addr) {
		p.refuted = addr
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	overtaken := s.primary != primary || s.choice.epoch != known // by other news, so the views may be older
	if !overtaken {
		s.choice.tally(p, time.Now())
		s.connect()
	}
	if overtaken || s.choice.disputed() {
		s.refresh.request()
	}
	return nil
}

// vouch tells the witness of the primary that most of the listed Sentinels have named since began.
func (s *sentinel) vouch(views []sentinelView, began time.Time) {
	votes := make(map[string]int)
	lasts := maxVouchTime
	for _, view := range views {
		lasts = min(lasts, max(vouchTime, view.downAfter))
		votes[view.primary]++
	}
	for addr, n := range votes {
		if n > len(s.sentinels)/2 {
			s.monitored.witness.vouch(addr, began.Add(lasts))
		}
	}
}

func (s *sentinel) challenger(views []sentinelView) (addr string, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.choice.challenger(views)
}

func (s *sentinel) hearsAppeal() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.choice.appealed && s.choice.disputed()
}

// askAfresh is ask on a new connection. Behind one address, that can reach any of the Sentinels, so a
// single stale one does not get to speak for all.
func (s *sentinel) askAfresh(ctx context.Context, n *transport.Node) (sentinelView, error) {
	fresh := transport.Dial(s.login.At(n.Addr))
	defer fresh.Abort()
	return s.ask(ctx, fresh)
}

// isPrimary reports whether the server at addr replies in time, and does not say that it is a replica.
func (s *sentinel) isPrimary(ctx context.Context, addr string) bool {
	ctx, cancel := context.WithTimeout(ctx, roleTimeout)
	defer cancel()
	n := transport.Dial(s.cfg.At(addr))
	defer n.Abort()
	fields, err := transport.Query(ctx, n, func(ctx context.Context, client redis.UniversalClient) ([]any, error) {
		return client.Do(ctx, "hello").Slice() // unlike ROLE and INFO, it needs no permission
	})
	if err != nil {
		return transport.IsRefusal(err) // the command may have been renamed
	}
	role := slices.Index(fields, "role") + 1
	return role < len(fields) && fields[role] != "replica"
}

// connect switches to the chosen primary. It requires s.mu.
func (s *sentinel) connect() {
	if s.primary != nil {
		if s.primary.Addr == s.choice.primary {
			return
		}
		s.primary.Abort()
	}
	s.primary = transport.Dial(s.cfg.At(s.choice.primary))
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
		millis, _ := strconv.Atoi(details.Val()["down-after-milliseconds"])
		view.downAfter = time.Duration(millis) * time.Millisecond
		view.peers, _ = strconv.Atoi(details.Val()["num-other-sentinels"])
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
	return s.primary, s.choice.epoch
}

func (s *sentinel) Do(ctx context.Context, calls ...script.Call) []transport.Result {
	if calls[0].NeedsReplicas {
		s.monitored.witness.refresh() // so that a busy process never waits for replicas
	}
	primary, _ := s.current()
	results := s.monitored.do(ctx, primary, calls)
	if transport.HasCode(results[0].Err, "READONLY") {
		s.demoted.Store(primary)
	}
	s.refresh.check(primary, results[0])
	if successor, _ := s.current(); successor != primary {
		repeatFailed(calls, results, func(interrupted []script.Call) []transport.Result {
			return s.monitored.do(ctx, successor, interrupted)
		})
	}
	return results
}

func (*sentinel) MarkerSuffix(string) string { return "" }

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
