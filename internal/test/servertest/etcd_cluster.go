package servertest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"
)

// EtcdCluster is a private etcd cluster.
type EtcdCluster struct {
	Members []*Server
	URL     string // for locker.Open; it lists all members

	peers []int // the members' peer ports
}

// StartEtcdCluster starts a private cluster. The caller stops it.
func StartEtcdCluster(ctx context.Context, members int) (*EtcdCluster, error) {
	return startEtcdCluster(ctx, members, EtcdOptions{})
}

func startEtcdCluster(ctx context.Context, members int, opts EtcdOptions) (*EtcdCluster, error) {
	program, err := opts.program()
	if err != nil {
		return nil, err
	}
	peers := make([]int, members)
	for i := range peers {
		if peers[i], err = FreePort(ctx); err != nil {
			return nil, fmt.Errorf("servertest: start an etcd cluster: %w", err)
		}
	}
	c := &EtcdCluster{Members: make([]*Server, members), peers: peers}
	errs := make([]error, members)
	var all sync.WaitGroup
	for i := range c.Members { // concurrently, because none is ready before a majority is running
		all.Go(func() { c.Members[i], errs[i] = startEtcdMember(ctx, program, opts, i, peers) })
	}
	all.Wait()
	if err := errors.Join(errs...); err != nil {
		return nil, errors.Join(err, c.Stop())
	}
	addrs := make([]string, members)
	for i, m := range c.Members {
		addrs[i] = m.Addr
	}
	scheme, _, _ := strings.Cut(c.Members[0].URL, "://")
	c.URL = scheme + "://" + strings.Join(addrs, ",")
	return c, nil
}

// AddLearner starts a member that does not vote, and adds it to Members and URL.
func (c *EtcdCluster) AddLearner(ctx context.Context) error {
	program, err := etcdProgram()
	if err != nil {
		return err
	}
	peer, err := FreePort(ctx)
	if err != nil {
		return err
	}
	member := struct {
		PeerURLs  []string `json:"peerURLs"`
		IsLearner bool     `json:"isLearner"`
	}{[]string{fmt.Sprintf("http://127.0.0.1:%d", peer)}, true}
	if err := c.api(0).call(ctx, http.MethodPost, "/v3/cluster/member/add", member, &struct{}{}); err != nil {
		return fmt.Errorf("servertest: add a learner: %w", err)
	}
	c.peers = append(c.peers, peer)
	opts := EtcdOptions{Args: []string{"--initial-cluster-state", "existing"}}
	learner, err := startEtcdMember(ctx, program, opts, len(c.Members), c.peers)
	if err != nil {
		return err
	}
	c.Members, c.URL = append(c.Members, learner), c.URL+","+learner.Addr
	return nil
}

// Upgrade shuts member i down cleanly, and starts the current version on its data.
func (c *EtcdCluster) Upgrade(ctx context.Context, i int) error {
	program, err := etcdProgram()
	if err != nil {
		return err
	}
	member := c.Members[i]
	member.mu.Lock()
	member.command[0] = program
	member.mu.Unlock()
	return member.Restart(ctx)
}

// api returns a client for member i.
func (c *EtcdCluster) api(i int) *etcdAPI { return &etcdAPI{scheme: "http", addr: c.Members[i].Addr} }

// Leader waits until the cluster has a leader, and returns its index.
func (c *EtcdCluster) Leader(ctx context.Context) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	for {
		for i, m := range c.Members {
			if m.down() {
				continue
			}
			// A deposed leader can still claim leadership just after a pause, but is not healthy
			// then.
			if s, err := c.api(i).status(ctx); err == nil && s.Leader == s.Header.Member && c.api(i).healthy(ctx) == nil {
				return i, nil
			}
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return 0, fmt.Errorf("servertest: the etcd cluster has no leader: %w", ctx.Err())
		}
	}
}

// Leads reports whether a member claims to be the leader. Unlike Leader, it makes no member connect
// to itself.
func (c *EtcdCluster) Leads(ctx context.Context, i int) (bool, error) {
	metrics, err := c.api(i).send(ctx, http.MethodGet, "/metrics", nil)
	return bytes.Contains(metrics, []byte("\netcd_server_is_leader 1\n")), err
}

// MoveLeader transfers leadership to another member and waits for the transfer.
func (c *EtcdCluster) MoveLeader(ctx context.Context) error {
	from, err := c.Leader(ctx)
	if err != nil {
		return err
	}
	for i := range c.Members {
		to := (from + 1 + i) % len(c.Members)
		if to == from || c.Members[to].down() {
			continue
		}
		s, err := c.api(to).status(ctx)
		if err != nil {
			return fmt.Errorf("servertest: move the leader of the etcd cluster: %w", err)
		}
		target := struct {
			ID string `json:"targetID"`
		}{s.Header.Member}
		if err := c.api(from).call(ctx, http.MethodPost, "/v3/maintenance/transfer-leadership", target, &struct{}{}); err != nil {
			return fmt.Errorf("servertest: move the leader of the etcd cluster: %w", err)
		}
		return nil
	}
	return errors.New("servertest: move the leader of the etcd cluster: no other member is up")
}

// Stop stops all members.
func (c *EtcdCluster) Stop() error {
	var errs []error
	for _, m := range c.Members {
		if m != nil {
			errs = append(errs, m.Stop())
		}
	}
	return errors.Join(errs...)
}

// down reports whether the server is killed or paused.
func (s *Server) down() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.remote != nil {
		return s.stopped || s.remote.Down()
	}
	return s.paused || s.stopped || s.current == nil || s.current.ended()
}

// Etcd is like [Redis], for StartEtcd.
func Etcd(tb testing.TB, opts EtcdOptions) *Server {
	tb.Helper()
	return use(tb, "etcd", func(ctx context.Context) (*Server, error) { return StartEtcd(ctx, opts) })
}

// EtcdThree is like [Etcd], for a cluster of three members.
func EtcdThree(tb testing.TB) *EtcdCluster {
	tb.Helper()
	return EtcdMembers(tb, 3)
}

// EtcdMembers is EtcdThree for any number of members.
func EtcdMembers(tb testing.TB, members int) *EtcdCluster {
	tb.Helper()
	return EtcdMembersWith(tb, members, EtcdOptions{})
}

// EtcdMembersWith is EtcdMembers with options. With TLS, each member has its own certificate, and
// the cluster's methods that ask a member do not work.
func EtcdMembersWith(tb testing.TB, members int, opts EtcdOptions) *EtcdCluster {
	tb.Helper()
	c, err := startEtcdCluster(tb.Context(), members, opts)
	if errors.Is(err, ErrMissing) {
		Skip(tb, "etcd", err.Error())
	}
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		for _, m := range c.Members {
			if tb.Failed() {
				tb.Logf("log of the etcd member at %s:\n%s", m.Addr, m.Log())
			}
		}
		if err := c.Stop(); err != nil {
			tb.Error(err)
		}
	})
	return c
}
