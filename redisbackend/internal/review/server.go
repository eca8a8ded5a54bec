// Package review examines Redis servers: whether locks can work there, and which settings weaken
// them.
package review

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/redisbackend/internal/script"
	"github.com/locker/locker/redisbackend/internal/transport"
)

// Server is what one server has revealed about itself.
type Server struct {
	addr    string
	info    transport.Info   // empty if INFO is refused
	refused map[string]error // the replies to optional commands
	noKeys  bool             // the user may not access all keys under the prefix
	fsync   string           // the setting appendfsync, if known

	rejection error // the first unrecognized error reply to a command that locks need
	unsharded bool  // see identify
	rollCall  RollCall
}

// Examiner holds the settings that servers are checked against.
type Examiner struct {
	Store    *script.Store
	Replicas int  // that must confirm
	Failover bool // a replica may have been the primary a moment ago
	Redlock  bool
	Durable  bool // Redlock relies on the servers' disks
	Thorough bool // also try CONFIG GET, SCAN, SUBSCRIBE and WAIT

	RollCall func(addr string) script.Call // nil if the recovery is skipped
}

// Examine checks the servers. It fails if too few can be used, or if locks cannot work on one of them.
// A Redlock server that merely cannot vote counts as one that is down.
func (e Examiner) Examine(ctx context.Context, nodes []*transport.Node) (Report, error) {
	need := 1
	if e.Redlock {
		need = len(nodes)/2 + 1
	}
	servers, errs := transport.Survey[Server]{Ask: e.examine, Need: need}.Run(ctx, nodes)
	fatal := errs
	if e.Redlock && len(servers) >= need {
		fatal = slices.DeleteFunc(slices.Clone(errs), cannotVote)
	}
	switch err := transport.Permanent(fatal); {
	case err != nil:
		return Report{}, err
	case len(servers) >= need:
		slices.SortFunc(servers, func(a, b Server) int { return cmp.Compare(a.addr, b.addr) })
		return Report{examiner: e, servers: servers, absences: absences(nodes, servers, errs)}, nil
	case e.Redlock:
		return Report{}, fmt.Errorf("%d of %d servers can be reached, and %d are needed: %w",
			len(servers), len(nodes), need, transport.Join(errs))
	}
	return Report{}, transport.Join(errs)
}

// cannotVote reports whether err keeps a Redlock server out of every vote, and so endangers no lock.
// Each new connection makes the same checks, so the server is used again once it is repaired.
func cannotVote(err error) bool {
	return transport.IsLoginFailure(err) || strings.Contains(err.Error(), "the server is a read-only replica")
}

// absences returns the reason for each node that is not among servers.
func absences(nodes []*transport.Node, servers []Server, errs []error) (reasons []error) {
	for _, n := range nodes {
		if slices.ContainsFunc(servers, func(s Server) bool { return s.addr == n.Addr }) {
			continue
		}
		reason := n.Blame(transport.ErrTimeout)
		if i := slices.IndexFunc(errs, n.Blamed); i >= 0 {
			reason = errs[i]
		}
		reasons = append(reasons, reason)
	}
	return reasons
}

func (e Examiner) examine(ctx context.Context, n *transport.Node) (Server, error) {
	s, err := transport.Query(ctx, n, func(ctx context.Context, client redis.UniversalClient) (Server, error) {
		source, sha := script.Probe()
		keys := []string{e.Store.ProbeKey("")}
		pipe := client.Pipeline()
		ping, info := pipe.Ping(ctx), pipe.Info(ctx)
		required := []*redis.Cmd{
			pipe.Eval(ctx, source, keys, e.Store.Channel()),
			pipe.EvalSha(ctx, sha, keys, e.Store.Channel()),
		}
		if e.Replicas > 0 {
			required = append(required, pipe.Do(ctx, "wait", 0, 1))
		}
		identities := e.identify(ctx, pipe)
		rollCall := e.queueRollCall(ctx, pipe, n.Addr)
		_, err := pipe.Exec(ctx)
		connectionFailed := err != nil && !transport.IsReply(err)
		if ping.Err() != nil || connectionFailed {
			return Server{}, err
		}
		s := Server{addr: n.Addr, info: transport.Info(info.Val()), refused: make(map[string]error)}
		s.rollCall = readRollCall(rollCall)
		s.unsharded = !slices.ContainsFunc(identities, func(id *redis.Cmd) bool { return id.Val() != s.info.Field("run_id") })
		err = cmp.Or(e.checkRole(s.info), s.checkCommands(required))
		if err == nil && e.Thorough {
			s.fsync = client.ConfigGet(ctx, "appendfsync").Val()["appendfsync"]
			if err := client.Scan(ctx, 0, "", 1).Err(); transport.IsReply(err) {
				s.refused["SCAN"] = err
			}
			if e.Failover {
				if err := client.Do(ctx, "wait", 0, 1).Err(); transport.IsRefusal(err) {
					s.refused["WAIT"] = err
				}
			}
		}
		return s, err
	})
	if err == nil && e.Thorough {
		s.refused["SUBSCRIBE"] = subscriptionRefusal(ctx, n, e.Store.Channel())
	}
	return s, err
}

// identify queues scripts that return the run ID of the server that runs them. Each has keys of two
// locks. A cluster refuses that. A sharding proxy may instead route a script by its first key, and
// would run the other lock's step on the wrong server; it then returns several IDs.
func (e Examiner) identify(ctx context.Context, pipe redis.Pipeliner) (ids []*redis.Cmd) {
	source, _ := script.Identify()
	for i := range 16 {
		ids = append(ids, pipe.Eval(ctx, source, []string{e.Store.ProbeKey(strconv.Itoa(i)), e.Store.ProbeKey("")}))
	}
	return ids
}

func (e Examiner) checkRole(info transport.Info) error {
	var major, minor int
	version := info.Field("redis_version")
	_, parseErr := fmt.Sscanf(version, "%d.%d", &major, &minor)
	tooOld := slices.Compare([]int{major, minor}, []int{6, 2}) < 0
	if parseErr == nil && tooOld {
		return fmt.Errorf("the server is Redis %s, and 6.2 or later is required", version)
	}
	if cmp.Or(info.Field("redis_mode"), info.Field("server_mode")) == "sentinel" {
		return errors.New("the server is a Sentinel: write redis+sentinel://host/NAME, with the primary's name")
	}
	if role := info.Field("role"); role == "" || role == "master" {
		return nil
	}
	err := fmt.Errorf("the server is a read-only replica of %s",
		net.JoinHostPort(info.Field("master_host"), info.Field("master_port")))
	if e.Failover {
		return backend.Unavailable(err)
	}
	return err
}

// checkCommands looks for refusals among the commands, of which the first is the probe script.
// A redirect or an outage says nothing about later calls. An unrecognized reply may, so it is kept for
// a warning.
func (s *Server) checkCommands(cmds []*redis.Cmd) error {
	var missing []string
	for _, cmd := range cmds {
		switch err := cmd.Err(); {
		case transport.HasCode(err, "NOPERM") && strings.Contains(err.Error(), "to access"):
			s.noKeys = true // the user may be limited to certain locks
		case transport.IsRefusal(err):
			missing = append(missing, strings.ToUpper(cmd.Name()))
		case transport.IsUnrecognized(err):
			s.reject(strings.ToUpper(cmd.Name()), err)
		}
	}
	failures, _ := cmds[0].StringSlice()
	for i := 0; i+1 < len(failures); i += 2 {
		command, err := failures[i], scriptReply(failures[i+1])
		unrecognized := transport.IsUnrecognized(err)
		switch {
		case !unrecognized && !transport.IsRefusal(err):
		case command == "PUBLISH":
			s.refused[command] = err
		case unrecognized:
			s.reject(command, err)
		default:
			missing = append(missing, command)
		}
	}
	if len(missing) > 0 {
		return fmt.Errorf("the server refuses commands that locks need: %s", strings.Join(missing, ", "))
	}
	return nil
}

func (s *Server) reject(command string, reply error) {
	if s.rejection == nil {
		s.rejection = fmt.Errorf("%s: %w", command, reply)
	}
}

// scriptReply is an error reply that the probe script has caught.
type scriptReply string

func (r scriptReply) Error() string { return string(r) }
func (scriptReply) RedisError()     {}

// subscriptionRefusal returns how the server refuses SUBSCRIBE, or nil.
func subscriptionRefusal(ctx context.Context, n *transport.Node, channel string) error {
	sub, err := n.Subscribe(ctx, channel)
	if err != nil {
		return nil // the server has not seen the command
	}
	defer sub.Close()
	defer context.AfterFunc(ctx, sub.Close)()
	if _, err := sub.ReceiveTimeout(ctx, transport.Timeout); transport.RejectsSubscription(err) {
		return err
	}
	return nil
}
