package checks

import (
	"context"
	"slices"
)

// prerequisites are properties that almost every check relies on. Each is a quick part of the check
// that it is named after, and reports whether the property is broken.
var prerequisites = []struct {
	name   string
	broken func(*trial) bool
}{
	{"faults-are-real-cut", bypassesNetwork},
	{"tokens-increase", issuesBadTokens},
	{"exclusive", grantsBadLeases},
}

// preflight returns nil if the prerequisites hold. Otherwise it returns a result for each check:
// first the one that failed, then all others as skipped, so that the cause is reported once.
func (s *suite) preflight(ctx context.Context, checks []check) []Result {
	for _, p := range prerequisites {
		i := slices.IndexFunc(checks, func(c check) bool { return c.name == p.name })
		if i < 0 {
			continue
		}
		broken := make(chan bool, 1)
		run := func(t *trial) { broken <- p.broken(t) }
		result := s.once(ctx, check{name: p.name, clause: checks[i].clause, run: run})
		s.reported.Clear()
		if len(broken) == 0 || !<-broken {
			continue // Any other failure, such as a leak, is left to the checks.
		}
		result.Source = source(checks[i])
		results := []Result{result}
		for _, c := range slices.Concat(checks[:i], checks[i+1:]) {
			results = append(results, Result{
				Name: c.name, Clause: c.clause, Source: source(c),
				Outcome: Skipped, Seen: p.name + " must pass first\n",
			})
		}
		return results
	}
	return nil
}

func bypassesNetwork(t *trial) bool {
	l, net := t.open()
	lease, _ := t.try(l, t.key(""))
	defer t.release(l, lease)
	if net.Stats().Requests == 0 {
		t.Errorf(Hygiene, "Acquire sent nothing through the Network, so no fault can be injected: "+
			"Harness.Open must use its DialContext, Dial or Wrap")
	}
	return t.failed()
}

func issuesBadTokens(t *trial) bool {
	l, _ := t.open()
	seen := &tokens{t: t, key: t.key("")}
	for range 2 {
		lease, held := t.try(l, seen.key)
		if held {
			break
		}
		seen.granted(lease)
		if err := l.Release(t.ctx, lease); err != nil || t.failed() {
			break
		}
	}
	return t.failed()
}

func grantsBadLeases(t *trial) bool {
	l, _ := t.open()
	rival, _ := t.open()
	key := t.key("")
	lease := t.acquire(l, key, ttl(t.long))
	defer t.release(l, lease)
	t.mustBeHeld(rival, key)
	return t.failed()
}
