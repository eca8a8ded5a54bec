package main

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

// settings are the command's flags. An empty list of names selects the default.
type settings struct {
	servers, scenarios, peers nameList
	rtts                      []time.Duration
	all                       bool
	rounds                    int
	url                       string
	json                      bool
	plots                     string
	quick                     bool
}

func (s *settings) setRTTs(list string) error {
	s.rtts = nil
	for text := range strings.SplitSeq(list, ",") {
		rtt, err := time.ParseDuration(text)
		if err != nil {
			return err
		}
		if rtt < 0 || rtt > time.Second {
			return errors.New("must be between 0 and 1s")
		}
		s.rtts = append(s.rtts, rtt)
	}
	return nil
}

func (s *settings) validate() error {
	if s.rounds < 1 {
		return errors.New("-rounds must be at least 1")
	}
	if s.url != "" && len(s.servers) != 1 {
		return errors.New("-url needs -server with one name")
	}
	servers, scenarios, peers := knownNames()
	return errors.Join(
		s.servers.check("server", servers),
		s.scenarios.check("scenario", scenarios),
		s.peers.check("peer", peers),
	)
}

// A trial is a scenario and the peers that run it.
type trial struct {
	scenario scenario
	peers    []peer
}

// trials returns what to run on sys with an added round-trip time. A scenario that adds its own
// runs when rtt is zero.
func (s *settings) trials(sys system, rtt time.Duration) []trial {
	if !s.servers.selects(sys.name, s.all || sys.reference != "") || sys.local && rtt > 0 {
		return nil
	}
	var trials []trial
	for _, sc := range sys.runs() {
		inBudget := slices.ContainsFunc(sys.targets, func(t target) bool { return t.scenario == sc.name })
		reported := slices.Contains(sys.reports, sc.name)
		if !s.scenarios.selects(sc.name, s.all || inBudget || reported) || rtt > 0 && !sc.delayed {
			continue
		}
		peers := slices.DeleteFunc(slices.Clone(sys.peers), func(p peer) bool {
			inTarget := slices.ContainsFunc(sys.targets, func(t target) bool { return t.scenario == sc.name && t.peer == p.name })
			compared := sys.reference == "" || p.name == sys.reference || inTarget
			byDefault := s.all || compared || p.name == ours || p.name == tickerName
			return !s.peers.selects(p.name, byDefault) || !sc.tries(p)
		})
		if len(peers) > 0 {
			trials = append(trials, trial{sc, peers})
		}
	}
	return trials
}

// A nameList is the value of a flag that takes comma-separated names.
type nameList []string

func knownNames() (servers, scenarios, peers nameList) {
	for _, sys := range systems {
		servers.add(sys.name)
		for _, sc := range sys.runs() {
			scenarios.add(sc.name)
		}
		for _, p := range sys.peers {
			peers.add(p.name)
		}
	}
	return servers, scenarios, peers
}

func (l nameList) String() string { return strings.Join(l, ", ") }

func (l *nameList) Set(list string) error {
	*l = strings.Split(list, ",")
	return nil
}

func (l *nameList) add(name string) {
	if !slices.Contains(*l, name) {
		*l = append(*l, name)
	}
}

func (l nameList) selects(name string, byDefault bool) bool {
	return len(l) == 0 && byDefault || slices.Contains(l, name)
}

func (l nameList) check(kind string, known nameList) error {
	for _, name := range l {
		if !slices.Contains(known, name) {
			return fmt.Errorf("unknown %s %q (%ss: %v)", kind, name, kind, known)
		}
	}
	return nil
}
