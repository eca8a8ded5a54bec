package topology

import (
	"strconv"
	"strings"
	"testing"
	"time"
)

// parseViews reads what each Sentinel reports, such as "a0 b1 -": a primary and its epoch, "?" for an
// epoch that may not be read, or "-" for no reply.
func parseViews(text string) (views []sentinelView) {
	for i, field := range strings.Fields(text) {
		if field == "-" {
			continue
		}
		epoch, err := strconv.Atoi(field[1:])
		views = append(views, sentinelView{sentinel: strconv.Itoa(i), primary: field[:1], epoch: epoch, hasEpoch: err == nil})
	}
	return views
}

func TestChoiceOfPrimary(t *testing.T) {
	type survey struct {
		after   time.Duration
		views   string
		demoted bool
		want    string
	}
	for name, surveys := range map[string][]survey{
		"one Sentinel announces a failover": {
			{views: "a0 a0 a0", want: "a"},
			{views: "b1 a0 a0", want: "b"},
			{after: settleTime / 2, views: "- a0 a0", want: "b"},
			{views: "- b1 a0", want: "b"},
			{after: time.Hour, views: "- - a0", want: "b"},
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
			{views: "b? - -", want: "b"},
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
			{views: "b3 a0 a0", want: "b"},
			{after: settleTime / 2, views: "b3 b3 b3", want: "b"},
			{after: settleTime, views: "b3 a0 a0", want: "b"},
		},
		"a majority restarts, and a partitioned Sentinel keeps its epoch": {
			{views: "b3 b3 b3", want: "b"},
			{views: "b3 a0 a0", want: "b"},
			{after: settleTime, views: "b3 a0 a0", want: "a"},
			{views: "b3 a0 a0", want: "a"},
			{after: time.Hour, views: "b3 - -", want: "a"},
			{views: "b3 c1 a0", want: "c"},
			{views: "b3 b3 c1", want: "b"},
		},
		"a majority restarts with the same primary, and then fails over": {
			{views: "b3 b3 b3", want: "b"},
			{views: "- b0 b0", want: "b"},
			{after: settleTime, views: "- b0 b0", want: "b"},
			{views: "- a1 b0", want: "a"},
		},
		"a demotion does not count against the successor": {
			{views: "a0 a0 a0", want: "a"},
			{views: "b1 a0 a0", demoted: true, want: "b"},
		},
		"half is not a majority": {
			{views: "b1 b1 b1 b1", want: "b"},
			{views: "- - a0 a0", want: "b"},
			{after: time.Hour, views: "- - a0 a0", want: "b"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := newChoice(len(strings.Fields(surveys[0].views)))
			now := time.Now()
			for i, s := range surveys {
				now = now.Add(s.after)
				c.tally(parseViews(s.views), s.demoted, now)
				if c.primary != s.want {
					t.Fatalf("survey %d (%s): the primary is %s, want %s", i, s.views, c.primary, s.want)
				}
			}
		})
	}
}
