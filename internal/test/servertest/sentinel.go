package servertest

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
)

// SentinelGroup is a Redis primary with its replicas and the Sentinels that monitor them.
type SentinelGroup struct {
	Members   []*Server // one of them is the primary
	Sentinels []*Server
	URL       string // for locker.Open

	part          partition
	defaultTimers bool
}

// SentinelOptions configures a SentinelGroup.
type SentinelOptions struct {
	Password         string // the members' password
	SentinelPassword string // the Sentinels' password
	TLS              bool   // require TLS; all servers share one certificate
	Replicas         int    // 0 means two
	DefaultTimers    bool   // keep Redis's timeouts and delays, instead of shortening them
}

// SentinelName is the name under which the Sentinels monitor the primary.
const SentinelName = "primary"

// sentinelTimes shortens the Sentinels' timers. By default they poll a server every ten seconds, and
// do nothing for half a minute after a pause. The failure timeout still allows for a busy machine.
var sentinelTimes = []string{
	"info-period", "300", "ask-period", "100", "ping-period", "500", "min-link-reconnect-period", "100", "tilt-period", "100",
}

const (
	sentinelDownAfter = 2500 // in milliseconds
	sentinelFailover  = 2000 // the failover timeout; a failed attempt is repeated after twice this time
)

// StartSentinelGroup starts a primary with its replicas, and three Sentinels. The caller stops them.
func StartSentinelGroup(ctx context.Context, opts SentinelOptions) (*SentinelGroup, error) {
	program, err := lookPath("apt-get install redis-server, brew install redis, or your system's package of Redis or Valkey",
		"redis-server", "valkey-server")
	if err != nil {
		return nil, err
	}
	cert, err := certificateIf(opts.TLS)
	if err != nil {
		return nil, err
	}
	members := 1 + cmp.Or(opts.Replicas, 2)
	g := &SentinelGroup{Members: make([]*Server, members), Sentinels: make([]*Server, 3), defaultTimers: opts.DefaultTimers}
	g.part.change = func(ctx context.Context, member int, away bool) error { return g.Members[member].hide(ctx, away) }
	if g.Members[0], err = startConfigured(ctx, program, opts.Password, cert, memberConfig(opts, ""), pingRedis); err != nil {
		return nil, errors.Join(err, g.Stop())
	}
	sentinelReady := sentinelServes
	if opts.DefaultTimers {
		sentinelReady = pingRedis
	}
	errs := make([]error, members+len(g.Sentinels))
	var all sync.WaitGroup
	for i := 1; i < len(g.Members); i++ {
		all.Go(func() {
			g.Members[i], errs[i] = startConfigured(ctx, program, opts.Password, cert, memberConfig(opts, g.Members[0].Addr), pingRedis)
		})
	}
	for i := range g.Sentinels {
		all.Go(func() {
			config := sentinelConfig(opts, g.Members[0].Addr)
			g.Sentinels[i], errs[members+i] = startConfigured(ctx, program, opts.SentinelPassword, cert, config, sentinelReady, "--sentinel")
		})
	}
	all.Wait()
	err = errors.Join(errs...)
	if err == nil {
		err = g.ready(ctx)
	}
	if err != nil {
		return nil, errors.Join(err, g.Stop())
	}
	u := url.URL{Scheme: "redis+sentinel", Host: strings.Join(addrsOf(g.Sentinels), ","), Path: "/" + SentinelName}
	if opts.TLS {
		u.Scheme = "rediss+sentinel"
	}
	if opts.Password != "" {
		u.User = url.UserPassword("", opts.Password)
	}
	if opts.SentinelPassword != "" {
		u.RawQuery = url.Values{"sentinel_password": {opts.SentinelPassword}}.Encode()
	}
	g.URL = u.String()
	return g, nil
}

// NewSentinelGroup joins remote servers that use [SentinelMemberConfig] and [SentinelConfig], and
// waits until the group is complete. The function part partitions a member, or reconnects it.
func NewSentinelGroup(ctx context.Context, members, sentinels []*Server, part func(ctx context.Context, member int, away bool) error) (*SentinelGroup, error) {
	g := &SentinelGroup{Members: members, Sentinels: sentinels, part: partition{change: part}}
	g.URL = "redis+sentinel://" + strings.Join(addrsOf(sentinels), ",") + "/" + SentinelName
	return g, g.ready(ctx)
}

func addrsOf(servers []*Server) []string {
	addrs := make([]string, len(servers))
	for i, s := range servers {
		addrs[i] = s.Addr
	}
	return addrs
}

// A redisProbe returns nil once a Redis or Sentinel is ready.
type redisProbe func(ctx context.Context, network, addr, password string) error

// startConfigured starts a Redis or Sentinel with a configuration file, which it rewrites after a
// failover and which survives a loss of data. With a certificate, it accepts only TLS.
func startConfigured(ctx context.Context, program, password string, cert *certificate, config func(folder string) string, ready redisProbe, args ...string) (*Server, error) {
	k := kind{name: "redis", family: true} // it forks during replication
	k.prepare = func(folder string, port int) ([]string, error) {
		file := filepath.Join(folder, "redis.conf")
		command := append([]string{program, file}, args...)
		if _, err := os.Stat(file); err == nil {
			return command, nil
		}
		text := fmt.Sprintf("bind 127.0.0.1\nunixsocket %s\ndir %s\n%s", redisSocket(folder), filepath.Join(folder, "data"), config(folder))
		if cert == nil {
			text += fmt.Sprintf("port %d\n", port)
		} else {
			if err := cert.write(certFile(folder), keyFile(folder)); err != nil {
				return nil, err
			}
			text += fmt.Sprintf("port 0\ntls-port %d\ntls-cert-file %s\ntls-key-file %s\ntls-ca-cert-file %[2]s\n"+
				"tls-auth-clients no\ntls-replication yes\ntls-cluster yes\n", port, certFile(folder), keyFile(folder))
		}
		if password != "" {
			text += "requirepass \"" + password + "\"\n"
		}
		return command, os.WriteFile(file, []byte(text), 0o600)
	}
	k.ready = func(ctx context.Context, folder string) error {
		return ready(ctx, "unix", redisSocket(folder), password)
	}
	s, err := start(ctx, k)
	if err != nil {
		return nil, err
	}
	u := url.URL{Scheme: "redis", Host: s.Addr}
	if password != "" {
		u.User = url.UserPassword("", password)
	}
	s.URL, s.Socket = u.String(), redisSocket(s.guard.folder)
	if cert != nil {
		s.TLS = &tls.Config{RootCAs: cert.pool, MinVersion: tls.VersionTLS12}
	}
	return s, nil
}

// sentinelServes returns nil if a Sentinel is ready. It also sets sentinelTimes, which a restart
// resets.
func sentinelServes(ctx context.Context, network, addr, password string) error {
	err := pingRedis(ctx, network, addr, password)
	if err == nil {
		_, err = askRedis(ctx, network, addr, password, append([]string{"SENTINEL", "DEBUG"}, sentinelTimes...))
	}
	return err
}

// SentinelMemberConfig returns the configuration of a replica of primary, or of a primary if that is
// empty. It sets no password.
func SentinelMemberConfig(primary string) string { return memberConfig(SentinelOptions{}, primary)("") }

// SentinelConfig returns the configuration of a Sentinel that monitors primary. It sets no password.
func SentinelConfig(primary string) string { return sentinelConfig(SentinelOptions{}, primary)("") }

// memberConfig returns the configuration of a primary or a replica.
func memberConfig(opts SentinelOptions, primary string) func(folder string) string {
	return func(string) string {
		config := memberPersistence
		if !opts.DefaultTimers {
			config += quickReplication
		}
		if opts.Password != "" {
			config += "masterauth \"" + opts.Password + "\"\n"
		}
		if primary != "" {
			config += "replicaof " + strings.ReplaceAll(primary, ":", " ") + "\n"
		}
		return config
	}
}

const memberPersistence = "save \"\"\nappendonly yes\nappendfsync no\n"

// With a timeout of 0, a primary shuts down without waiting for its replicas.
const quickReplication = "shutdown-timeout 0\nrepl-diskless-sync yes\nrepl-diskless-sync-delay 0\nrepl-ping-replica-period 1\n"

func sentinelConfig(opts SentinelOptions, primary string) func(folder string) string {
	return func(string) string {
		host, port, _ := net.SplitHostPort(primary)
		config := fmt.Sprintf("sentinel monitor %s %s %s 2\n", SentinelName, host, port)
		if !opts.DefaultTimers {
			config += fmt.Sprintf("sentinel down-after-milliseconds %s %d\n", SentinelName, sentinelDownAfter) +
				fmt.Sprintf("sentinel failover-timeout %s %d\n", SentinelName, sentinelFailover)
		}
		if opts.Password != "" {
			config += fmt.Sprintf("sentinel auth-pass %s %s\n", SentinelName, opts.Password)
		}
		if opts.SentinelPassword != "" {
			config += fmt.Sprintf("sentinel sentinel-pass %s\n", opts.SentinelPassword)
		}
		return config
	}
}

// ask sends a command to a member or Sentinel, even if it is isolated.
func (s *Server) ask(ctx context.Context, command ...string) (any, error) {
	return s.askAll(ctx, command)
}

// askAll sends commands on one connection, and returns the last reply.
func (s *Server) askAll(ctx context.Context, commands ...[]string) (any, error) {
	u, err := url.Parse(s.URL)
	if err != nil {
		return nil, err
	}
	password, _ := u.User.Password()
	if s.Socket == "" {
		return askRedis(ctx, "tcp", s.Addr, password, commands...)
	}
	return askRedis(ctx, "unix", s.Socket, password, commands...)
}

// known returns the address that other servers use.
func (s *Server) known() string { return cmp.Or(s.Peer, s.Addr) }

// copied checks that the given number of replicas are up to date and receive new writes. Just after
// a full sync, a replica may receive nothing for a second. A failover then would lose writes, and no
// replica would confirm a lock.
func (s *Server) copied(ctx context.Context, replicas int) error {
	if replicas == 0 {
		return nil
	}
	var moved error
	for i := range 100 { // in a cluster, each primary accepts only some keys
		n, err := s.askAll(ctx, []string{"SET", fmt.Sprint("servertest:", i), "", "PX", "1"}, []string{"WAIT", strconv.Itoa(replicas), "1000"})
		switch {
		case err != nil && strings.HasPrefix(err.Error(), "MOVED"):
			moved = err
		case err == nil && n.(int64) < int64(replicas):
			return fmt.Errorf("%d of %d replicas have all that %s has", n, replicas, s.Addr)
		default:
			return err
		}
	}
	return moved
}

// ready waits until all servers have discovered each other, so that a failover is possible.
func (g *SentinelGroup) ready(ctx context.Context) error {
	// Sentinels discover each other through published messages. Four periods after a promotion,
	// those that have not heard of it demote the new primary, and the news takes a second.
	if err := g.publish(ctx, "100"); err != nil {
		return err
	}
	err := eventually(ctx, "the Sentinels know each other", func(ctx context.Context) error {
		for _, s := range g.Sentinels {
			reply, err := s.ask(ctx, "SENTINEL", "MASTER", SentinelName)
			if err != nil {
				return err
			}
			known := fields(reply)
			if known["num-slaves"] != strconv.Itoa(len(g.Members)-1) || known["num-other-sentinels"] != strconv.Itoa(len(g.Sentinels)-1) || known["flags"] != "master" {
				return fmt.Errorf("a Sentinel knows %s replicas and %s Sentinels, of a primary that is %s",
					known["num-slaves"], known["num-other-sentinels"], known["flags"])
			}
		}
		return nil
	})
	return errors.Join(err, g.Complete(ctx), g.publish(ctx, "500"))
}

// Complete waits until every other running member is an up-to-date replica of the primary.
func (g *SentinelGroup) Complete(ctx context.Context) error {
	return eventually(ctx, "the Sentinel group is complete", func(ctx context.Context) error {
		_, err := g.led(ctx, len(g.Members)-1)
		return err
	})
}

func (g *SentinelGroup) publish(ctx context.Context, period string) error {
	if g.defaultTimers {
		return nil
	}
	for _, s := range g.Sentinels {
		if _, err := s.ask(ctx, "SENTINEL", "DEBUG", "publish-period", period); err != nil {
			return err
		}
	}
	return nil
}

// eventually polls until check returns nil.
func eventually(ctx context.Context, what string, check func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	var last error
	for {
		err := check(ctx)
		if err == nil {
			return nil
		}
		if ctx.Err() == nil {
			last = err
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return fmt.Errorf("servertest: waiting until %s: %w: %w", what, context.Cause(ctx), last)
		}
	}
}

// Primary waits until the Sentinels and a member agree that it is the primary, and returns its
// index. If another member is running, it also waits for a replica.
func (g *SentinelGroup) Primary(ctx context.Context) (primary int, err error) {
	err = eventually(ctx, "there is a primary", func(ctx context.Context) (err error) {
		primary, err = g.led(ctx, 1)
		return err
	})
	return primary, err
}

func (g *SentinelGroup) led(ctx context.Context, least int) (int, error) {
	addr, err := g.named(ctx)
	if err != nil {
		return 0, err
	}
	for i, m := range g.Members {
		if m.known() != addr {
			continue
		}
		if g.part.gone(i, m) {
			return 0, fmt.Errorf("%s is down", addr)
		}
		info, err := m.ask(ctx, "INFO", "replication")
		switch {
		case err != nil:
			return 0, err
		case infoField(info, "role") != "master":
			return 0, fmt.Errorf("%s is not a primary", addr)
		}
		up := 0
		for j, other := range g.Members {
			if other != m && !g.part.gone(j, other) {
				up++
			}
		}
		return i, m.copied(ctx, min(up, least))
	}
	return 0, fmt.Errorf("%s is not a member", addr)
}

// named returns the primary's address, if all reachable Sentinels agree on it.
func (g *SentinelGroup) named(ctx context.Context) (addr string, err error) {
	for _, s := range g.Sentinels {
		if s.down() {
			continue
		}
		reply, err := s.ask(ctx, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", SentinelName)
		if err != nil {
			return "", err
		}
		pair, ok := reply.([]any)
		if !ok || len(pair) != 2 {
			return "", fmt.Errorf("a Sentinel knows no primary: %v", reply)
		}
		one := net.JoinHostPort(fmt.Sprint(pair[0]), fmt.Sprint(pair[1]))
		if addr != "" && one != addr {
			return "", fmt.Errorf("the Sentinels name %s and %s", addr, one)
		}
		addr = one
	}
	if addr == "" {
		return "", errors.New("all Sentinels are down")
	}
	return addr, nil
}

// Failover promotes another member gracefully, and waits until it is the primary and has a replica.
func (g *SentinelGroup) Failover(ctx context.Context) error {
	if err := g.Complete(ctx); err != nil {
		return err
	}
	from, err := g.Primary(ctx)
	if err != nil {
		return err
	}
	return eventually(ctx, "another member is the primary", func(ctx context.Context) error {
		now, err := g.led(ctx, 1)
		if err == nil && now != from {
			return nil
		}
		if err == nil { // a Sentinel refuses just after a failover, or while no replica is eligible
			_, err = g.Sentinels[0].ask(ctx, "SENTINEL", "FAILOVER", SentinelName)
		}
		if err == nil {
			err = errors.New("a failover is under way")
		}
		return err
	})
}

// Isolate partitions a member from the others, which a primary does not notice. A member from
// [StartSentinelGroup] also loses its clients, except on its Unix socket.
func (g *SentinelGroup) Isolate(ctx context.Context, member int) error {
	return g.part.set(ctx, member, g.Members[member], true)
}

// Rejoin undoes Isolate.
func (g *SentinelGroup) Rejoin(ctx context.Context, member int) error {
	return g.part.set(ctx, member, g.Members[member], false)
}

// Each calls do for all members concurrently.
func (g *SentinelGroup) Each(do func(*Server) error) error {
	return (&RedisGroup{Members: g.Members}).Each(do)
}

// Stop stops all members and Sentinels.
func (g *SentinelGroup) Stop() error {
	return (&RedisGroup{Members: append(append([]*Server(nil), g.Sentinels...), g.Members...)}).Stop()
}

// Sentinel is like [Redis], for StartSentinelGroup.
func Sentinel(tb testing.TB, opts SentinelOptions) *SentinelGroup {
	tb.Helper()
	var g *SentinelGroup
	useGroup(tb, func(ctx context.Context) (*RedisGroup, error) {
		var err error
		if g, err = StartSentinelGroup(ctx, opts); err != nil {
			return nil, err
		}
		return &RedisGroup{Members: append(append([]*Server(nil), g.Members...), g.Sentinels...)}, nil
	})
	return g
}
