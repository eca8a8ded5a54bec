package topology

import (
	"strconv"
	"strings"
	"testing"
	"time"
)

// parseViews reads what each Sentinel reports, such as "a0 b1! -": a primary and its epoch, "?" for an
// epoch that may not be read, "!" after an announcement, or "-" for no reply. A Sentinel that the URL
// omits is "x".
func parseViews(text string) (views []sentinelView, listed int) {
	fields := strings.Fields(text)
	for _, field := range fields {
		if field == "-" || field == "x" {
			continue
		}
		field, announced := strings.CutSuffix(field, "!")
		epoch, _ := strconv.Atoi(field[1:])
		views = append(views, sentinelView{
			configuration: configuration{field[:1], epoch}, peers: len(fields) - 1, announced: announced,
		})
	}
	return views, len(fields) - strings.Count(text, "x")
}

func TestChoiceOfPrimary(t *testing.T) {
	type survey struct {
		after    time.Duration
		views    string
		down     string // a server that is down or a replica
		demoted  bool
		want     string
		disputed bool // the next survey follows at once
	}
	for name, surveys := range map[string][]survey{
		"one Sentinel announces a failover": {
			{views: "a0 a0 a0", want: "a"},
			{views: "b1! a0 a0", want: "b", disputed: true},
			{after: settleTime / 2, views: "- a0 a0", want: "b", disputed: true},
			{views: "- b1 a0", want: "b"},
			{after: time.Hour, views: "- - a0", want: "b"},
		},
		"the announcement comes after a survey": {
			{views: "b1 a0 a0", want: "a"},
			{views: "b1! - -", want: "b"},
		},
		"the announcement is missed": {
			{views: "a0 a0 a0", want: "a"},
			{views: "b1 a0 a0", down: "a", want: "b"},
			{views: "c2 - -", want: "c"},
		},
		"a client starts beside a stale minority": {
			{views: "b3 a0 a0", want: "a"},
			{after: time.Hour, views: "b3 a0 a0", want: "a"},
			{views: "b3 - -", want: "a"},
			{views: "b3 a0 a0", down: "a", want: "a"},
		},
		"a client starts with only a stale minority": {
			{views: "b3 - -", want: "b"},
			{views: "b3 a0 a0", want: "b", disputed: true},
			{after: settleTime, views: "b3 a0 a0", want: "a"},
		},
		"a client starts during a failover": {
			{views: "b1 a0 a0", down: "a", want: "b"},
			{after: time.Hour, views: "b1 a0 a0", down: "a", want: "b"},
		},
		"the majority's primary is not one": {
			{views: "b3 b3 b3", want: "b"},
			{views: "- a0 a0", down: "a", want: "b"},
			{after: time.Hour, views: "- a0 a0", down: "a", want: "b"},
			{views: "a0 a0 a0", down: "a", want: "b"},
		},
		"the URL lists three of five, and two of them are partitioned": {
			{views: "a0 a0 a0 x x", want: "a"},
			{views: "b1! a0 a0 x x", want: "b"},
			{after: time.Hour, views: "b1 a0 a0 x x", want: "b"},
			{after: time.Hour, views: "- a0 a0 x x", want: "b"},
		},
		"the URL lists one of three, which restarts": {
			{views: "b3 x x", want: "b"},
			{views: "a0 x x", want: "a"},
		},
		"one address for all, and one stale reply": {
			{views: "b1 x x", want: "b"},
			{views: "a0 x x", want: "a"},
			{views: "b1 x x", want: "a", disputed: true},
			{after: settleTime, views: "b1 x x", want: "b"},
		},
		"one address for all, and a stale Sentinel that knows no others yet": {
			{views: "b1 x x", want: "b"},
			{views: "a0", want: "a"},
			{views: "b1 x x", demoted: true, want: "b"},
		},
		"one address for all, and a stale reply with the same epoch": {
			{views: "b0 x x", want: "b"},
			{views: "a0", want: "a"},
			{views: "b0 x x", want: "a", disputed: true},
			{after: settleTime, views: "b0 x x", want: "b"},
		},
		"one address for all, and one Sentinel keeps its epoch when the others restart": {
			{views: "b3 x x", want: "b"},
			{views: "a0 x x", want: "a"},
			{views: "b3 x x", want: "a", disputed: true},
			{after: settleTime / 2, views: "a0 x x", want: "a"},
			{after: settleTime, views: "b3 x x", want: "a", disputed: true},
			{after: time.Hour, views: "b3 x x", down: "b", want: "a"},
		},
		"the URL lists two of five, and both are stale once": {
			{views: "b1 b1 x x x", want: "b"},
			{views: "a0 a0 x x x", want: "a"},
			{after: time.Hour, views: "b1 a0 x x x", want: "a"},
			{after: time.Hour, views: "b1 - x x x", want: "a"},
			{views: "b1 b1 x x x", want: "a", disputed: true},
			{after: settleTime, views: "b1 b1 x x x", want: "b"},
		},
		"a stale minority is all that can be reached": {
			{views: "b1 b1 a0", want: "b"},
			{views: "- - a0", demoted: true, want: "b"},
			{after: time.Hour, views: "- - a0", want: "b"},
		},
		"a minority has the same epoch": {
			{views: "b0 b0 a0", want: "b"},
			{after: time.Hour, views: "- - a0", want: "b"},
			{views: "- - a0", demoted: true, want: "a"},
		},
		"a majority was never reachable": {
			{views: "a0 - -", want: "a"},
			{views: "b0 - -", want: "b"},
		},
		"epochs may not be read": {
			{views: "a? a? a?", want: "a"},
			{views: "b? a? a?", want: "a"},
			{views: "b? - -", want: "a"},
			{views: "b?! - -", want: "b"},
			{views: "b? c? c?", want: "c"},
		},
		"all restart": {
			{views: "b3 b3 b3", want: "b"},
			{views: "a0 a0 a0", want: "a"},
		},
		"a majority restarts, and the primary is demoted": {
			{views: "b3 b3 b3", want: "b"},
			{views: "- a0 a0", demoted: true, want: "a"},
		},
		"a majority restarts, and soon learns the epoch": {
			{views: "b3 b3 b3", want: "b"},
			{views: "b3 a0 a0", want: "b", disputed: true},
			{after: settleTime / 2, views: "b3 b3 b3", want: "b"},
			{after: settleTime, views: "b3 a0 a0", want: "b", disputed: true},
		},
		"a majority restarts, and a partitioned Sentinel keeps its epoch": {
			{views: "b3 b3 b3", want: "b"},
			{views: "b3 a0 a0", want: "b", disputed: true},
			{after: settleTime, views: "b3 a0 a0", want: "a"},
			{views: "b3 a0 a0", want: "a"},
			{after: time.Hour, views: "b3 - -", want: "a"},
			{views: "b3 c1 a0", want: "c"},
			{views: "b3 b3 c1", want: "b"},
		},
		"a majority restarts with the same primary, and then fails over": {
			{views: "b3 b3 b3", want: "b"},
			{views: "- b0 b0", want: "b", disputed: true},
			{after: settleTime, views: "- b0 b0", want: "b"},
			{views: "- a1 b0", want: "a"},
		},
		"a demotion does not count against the successor": {
			{views: "a0 a0 a0", want: "a"},
			{views: "b1 a0 a0", down: "a", demoted: true, want: "b"},
		},
		"half is not a majority": {
			{views: "b1 b1 b1 b1", want: "b"},
			{views: "- - a0 a0", want: "b"},
			{after: time.Hour, views: "- - a0 a0", want: "b"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			_, listed := parseViews(surveys[0].views)
			c := newChoice(listed)
			now := time.Now()
			for i, s := range surveys {
				now = now.Add(s.after)
				p := poll{demoted: s.demoted}
				p.views, _ = parseViews(s.views)
				for _, view := range p.views {
					c.announce(view)
				}
				if addr, ok := c.challenger(p.views); ok && addr == s.down {
					p.refuted = addr
				}
				c.tally(p, now)
				if c.primary != s.want || c.disputed() != s.disputed {
					t.Fatalf("survey %d (%s): the primary is %s (disputed: %t), want %s (%t)",
						i, s.views, c.primary, c.disputed(), s.want, s.disputed)
				}
			}
		})
	}
}
