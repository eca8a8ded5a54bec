package review

import (
	"fmt"
	"slices"
	"strings"

	"github.com/locker/locker"
	"github.com/locker/locker/redisbackend/internal/transport"
)

// Report describes the servers that replied.
type Report struct {
	examiner Examiner
	servers  []Server
	absences []error // why each of the other servers is missing
}

// NeedsPinning reports whether a server may evict keys that have an expiry, and only those.
func NeedsPinning(info transport.Info) bool {
	policy := info.Field("maxmemory_policy")
	return policy != "noeviction" && !strings.HasPrefix(policy, "allkeys-")
}

// NeedsPinning reports whether held locks must be pinned on any server.
func (r Report) NeedsPinning() bool {
	return slices.ContainsFunc(r.servers, func(s Server) bool { return NeedsPinning(s.info) })
}

// MayHavePinned reports whether a server may have pinned locks, from this or an earlier policy:
// whether it has keys without an expiry, other than its marker if it is marked.
func MayHavePinned(info transport.Info, marked bool) bool {
	_, databases, known := strings.Cut(string(info), "# Keyspace")
	permanent := 0
	for line := range strings.Lines(databases) {
		var db, keys, expiring int
		if _, err := fmt.Sscanf(line, "db%d:keys=%d,expires=%d", &db, &keys, &expiring); err == nil {
			permanent += keys - expiring
		}
	}
	markers := 0
	if marked {
		markers = 1
	}
	return !known || permanent > markers
}

// MayHavePinned reports whether any server may have pinned locks.
func (r Report) MayHavePinned() bool {
	return slices.ContainsFunc(r.servers, func(s Server) bool { return MayHavePinned(s.info, r.Marked()) })
}

// Marked reports whether each server has a marker, for Redlock or for its recovery.
func (r Report) Marked() bool {
	rollCall := r.RollCall()
	return r.examiner.Redlock || r.examiner.RollCall != nil && !rollCall.Blind && !rollCall.Denied
}

// Unsharded reports whether each server is known to have all keys itself.
func (r Report) Unsharded() bool {
	return !slices.ContainsFunc(r.servers, func(s Server) bool { return !s.unsharded })
}

// Publishes reports whether scripts can publish events on all servers.
func (r Report) Publishes() bool {
	return !slices.ContainsFunc(r.servers, func(s Server) bool { return s.refused["PUBLISH"] != nil })
}

// EvictionRisks returns a finding for each server that may evict held locks.
func (r Report) EvictionRisks() []locker.Finding {
	return slices.DeleteFunc(r.topic("eviction", r.eviction), func(f locker.Finding) bool {
		return f.Severity == locker.SeverityOK
	})
}

// Rejection returns an error if a server has answered a command that locks need with an unrecognized error.
func (r Report) Rejection() error {
	for _, s := range r.servers {
		if s.rejection != nil {
			return fmt.Errorf("%s: %w", s.addr, s.rejection)
		}
	}
	return nil
}

// Findings returns the findings on all topics.
func (r Report) Findings() []locker.Finding {
	findings := slices.Concat(r.topic("eviction", r.eviction), r.topic("persistence", r.persistence),
		r.topic("permissions", r.permissions))
	if !r.examiner.Redlock {
		findings = append(findings, r.topic("replicas", r.replicas)...)
	}
	return append(findings, r.Absent()...)
}

// Absent returns a finding if some servers could not be examined.
func (r Report) Absent() []locker.Finding {
	if len(r.absences) == 0 {
		return nil
	}
	message := fmt.Sprintf("%d of %d servers did not respond or cannot be used", len(r.absences), len(r.absences)+len(r.servers))
	for _, reason := range r.absences {
		message += "; " + reason.Error()
	}
	return []locker.Finding{{Topic: "servers", Severity: locker.SeverityWarning, Message: message}}
}

// topic returns one finding if all servers agree, and otherwise one for each server.
func (r Report) topic(name string, assess func(Server) (locker.Severity, string)) (findings []locker.Finding) {
	for _, s := range r.servers {
		severity, message := assess(s)
		findings = append(findings, locker.Finding{Topic: name, Severity: severity, Message: message})
	}
	if distinct := slices.Compact(slices.Clone(findings)); len(distinct) == 1 {
		return distinct
	}
	for i, s := range r.servers {
		findings[i].Message = s.addr + ": " + findings[i].Message
	}
	return findings
}

func (Report) eviction(s Server) (locker.Severity, string) {
	const advice = "; use noeviction or a volatile-* policy, under which a full server can refuse every application's writes, or give the locks their own server"
	policy := s.info.Field("maxmemory_policy")
	setting := "maxmemory-policy is " + policy
	switch {
	case policy == "noeviction":
		return locker.SeverityOK, setting
	case strings.HasPrefix(policy, "volatile-"):
		return locker.SeverityOK, setting + "; held locks are stored without an expiry, so they are not evicted"
	case !strings.HasPrefix(policy, "allkeys-"):
		return locker.SeverityWarning, "maxmemory-policy is unknown, so held locks may be evicted" + advice
	case s.info.Field("maxmemory") == "0":
		return locker.SeverityWarning, setting + ", so held locks can be evicted once maxmemory is set" + advice
	}
	return locker.SeverityUnsafe, setting + ", so a held lock can be evicted and granted twice" + advice
}

func (r Report) persistence(s Server) (locker.Severity, string) {
	loss, survivors := "free held locks and lose job records", "locks and job records"
	if r.examiner.Redlock {
		loss, survivors = "free held locks", "locks"
	}
	switch appendOnly := s.info.Field("aof_enabled"); {
	case r.examiner.Redlock && !r.examiner.Durable:
		return locker.SeverityOK, "not required: a server that restarts is quarantined"
	case appendOnly == "0":
		return locker.SeverityWarning, "appendonly is no, so a restart can " + loss
	case appendOnly == "" || s.fsync == "":
		return locker.SeverityWarning, "appendfsync is unknown; unless it is always, a crash can " + loss
	case s.fsync != "always":
		return locker.SeverityWarning, "appendfsync is " + s.fsync + ", so a crash can " + loss + "; always prevents that, but makes every application's writes wait for the disk"
	}
	return locker.SeverityOK, "appendonly is yes and appendfsync is always, so " + survivors + " survive a crash"
}

func (r Report) replicas(s Server) (locker.Severity, string) {
	connected, required := s.info.Int("connected_slaves"), r.examiner.Replicas
	counts := fmt.Sprintf("%d connected and %d required to confirm", connected, required)
	switch {
	case s.info.Field("connected_slaves") == "":
		return locker.SeverityWarning, "the number of replicas is unknown; a failover may free held locks"
	case connected > required:
		return locker.SeverityWarning, fmt.Sprintf("%s, so a failover can free held locks; replicas=%d prevents that, "+
			"but then no lock is granted or renewed while any of these servers is down or syncing, so even a manual failover needs a longer TTL", counts, connected)
	case connected < required:
		return locker.SeverityWarning, counts + ", so no lock can be granted or renewed"
	}
	return locker.SeverityOK, counts
}

func (Report) permissions(s Server) (locker.Severity, string) {
	var problems []string
	if s.rejection != nil {
		problems = append(problems, "the server rejected a command, so locks or jobs may not work: "+s.rejection.Error())
	}
	if s.noKeys {
		problems = append(problems, "the user may not access all keys under the prefix")
	}
	if s.rollCall.Denied {
		problems = append(problems, "the user may not access the marker, so a failover can give a key two holders")
	}
	if s.rollCall.Blind {
		problems = append(problems, BlindRisk)
	}
	if s.refused["WAIT"] != nil {
		problems = append(problems, "WAIT is refused, so locks are lost while the Sentinels or the other primaries cannot be reached")
	}
	for _, command := range []string{"PUBLISH", "SUBSCRIBE"} {
		reply := s.refused[command]
		if reply == nil {
			continue
		}
		problem := command + " is refused, so waiters poll and a broken lock is noticed at its next renewal"
		if transport.IsUnrecognized(reply) {
			problem += ": " + reply.Error()
		}
		problems = append(problems, problem)
	}
	if s.refused["SCAN"] != nil {
		problems = append(problems, "SCAN is refused, so locks cannot be listed")
		if NeedsPinning(s.info) {
			problems = append(problems, "the keys of crashed holders are not reclaimed")
		}
	}
	if len(problems) > 0 {
		return locker.SeverityWarning, strings.Join(problems, "; ")
	}
	return locker.SeverityOK, "all commands that locks use are allowed"
}
