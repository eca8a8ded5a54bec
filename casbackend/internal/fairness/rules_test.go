package fairness

import (
	"testing"
	"time"
)

const ms = time.Millisecond

// With these rules, a turn takes 4.8 s, its pause is due after 4.5 s, and a rival needs a gap of 10 ms.
var rules = Rules{Poll: 300 * ms, NoticeLifetime: 20 * time.Second, RecentNotice: 20 * time.Second}

var (
	start    = time.Unix(1000, 0)
	young    = turn{firstToken: 1, held: time.Second}
	over     = turn{firstToken: 1, held: 4500 * ms}
	withGaps = turn{firstToken: 1, held: 3000 * ms, idle: 1500 * ms, usable: 1000 * ms}
)

// released returns a release of token 7 that ended at start.
func released(t turn, demanded bool) *Release {
	r := &Release{Grant: Grant{turn: t, called: start}, token: 7, demanded: demanded}
	r.ended.Store(&start)
	return r
}

func TestPausesAfter(t *testing.T) {
	for _, tt := range []struct {
		name         string
		last         *Release
		noWait, want bool
	}{
		{"no recent release", nil, false, false},
		{"the turn goes on", released(young, true), false, false},
		{"just before its end", released(turn{held: 4499 * ms}, false), false, false},
		{"the next hold would end further from it", released(turn{held: 4000 * ms, longestHold: 1000 * ms}, false), false, true},
		{"the turn is over", released(over, false), false, true},
		{"gaps replace the pause", released(withGaps, false), false, false},
		{"gaps and a notice", released(withGaps, true), false, true},
		{"a single try", released(over, false), true, false},
		{"a single try and a notice", released(over, true), true, true},
	} {
		if got := rules.pausesAfter(tt.last, tt.noWait); got != tt.want {
			t.Errorf("%s: got %v, want %v", tt.name, got, tt.want)
		}
	}
}

func TestTurnOf(t *testing.T) {
	fresh := turn{firstToken: 9}
	for _, tt := range []struct {
		name     string
		last     *Release
		previous uint64
		want     turn
	}{
		{"no recent release", nil, 7, fresh},
		{"a rival had the key", released(young, false), 8, fresh},
		{"retaken", released(young, false), 7, turn{firstToken: 1, held: time.Second, idle: 25 * ms, usable: 15 * ms}},
		{"retaken before the release's reply", &Release{Grant: Grant{turn: young}, token: 7}, 7, young},
		{"the pause was cut short", released(over, false), 7, turn{firstToken: 1, held: over.held, cutShort: 1}},
		{"cut short too often", released(turn{held: over.held, cutShort: maxCutShort}, false), 7, fresh},
		{"gaps replace the pause", released(withGaps, false), 7, fresh},
	} {
		if got := rules.turnOf(tt.last, 9, tt.previous, start.Add(25*ms)); got != tt.want {
			t.Errorf("%s: got %+v, want %+v", tt.name, got, tt.want)
		}
	}
}

func TestReleasePause(t *testing.T) {
	began := start.Add(100 * ms)
	for _, tt := range []struct {
		name        string
		deadline    time.Time
		demanded    bool
		limit, want time.Duration
	}{
		{name: "no limit", want: 300 * ms},
		{name: "a deadline", deadline: began.Add(225 * ms), want: 100 * ms},
		{name: "a deadline and a notice", deadline: began.Add(225 * ms), demanded: true, want: 100 * ms},
		{name: "a lost call", limit: 225 * ms, want: 50 * ms},
		{name: "a lost call and a notice", limit: 225 * ms, demanded: true, want: 300 * ms},
		{name: "a lost call that this one has outlived", limit: 99 * ms, want: 300 * ms},
	} {
		if got := rules.releasePause(released(over, tt.demanded), began, tt.deadline, tt.limit, tt.limit > 0); got != tt.want {
			t.Errorf("%s: got %v, want %v", tt.name, got, tt.want)
		}
	}
}

func TestHarmlessPause(t *testing.T) {
	for _, tt := range []struct {
		name      string
		deadlines []time.Time
		want      time.Duration
	}{
		{"no deadline", []time.Time{{}}, forever / 3},
		{"one call", []time.Time{start.Add(400 * ms)}, 100 * ms},
		{"behind two others", []time.Time{{}, {}, start.Add(360 * ms)}, 20 * ms},
		{"too late for its own hold anyway", []time.Time{{}, start.Add(130 * ms)}, 10 * ms},
	} {
		if got := harmlessPause(tt.deadlines, start, 100*ms); got != tt.want {
			t.Errorf("%s: got %v, want %v", tt.name, got, tt.want)
		}
	}
}

func TestNotice(t *testing.T) {
	for _, tt := range []struct {
		name                          string
		notice                        Notice
		showsWaiter, suffices, recent bool
	}{
		{"none", Notice{}, false, false, false},
		{"just posted in an earlier turn", Notice{4, time.Second}, false, true, true},
		{"from an earlier turn", Notice{4, 2 * time.Second}, false, false, true},
		{"for an earlier grant of the turn", Notice{5, 2 * time.Second}, true, false, true},
		{"for this grant", Notice{7, 4 * time.Second}, true, true, true},
		{"due for a refresh", Notice{7, 5 * time.Second}, true, false, true},
		{"expired", Notice{7, 20 * time.Second}, false, false, false},
	} {
		got := [...]bool{rules.showsWaiter(tt.notice, turn{firstToken: 5}), rules.Suffices(tt.notice, 7), rules.isRecent(tt.notice)}
		if want := [...]bool{tt.showsWaiter, tt.suffices, tt.recent}; got != want {
			t.Errorf("%s: showsWaiter, Suffices and isRecent = %v, want %v", tt.name, got, want)
		}
	}
}

func TestNoticeDue(t *testing.T) {
	for _, tt := range []struct {
		name   string
		demand demandState
		want   time.Duration
	}{
		{"the first", demandState{since: start, slowLosses: 1}, 1200 * ms},
		{"too slow for the gaps", demandState{since: start, slowLosses: 2}, 0},
		{"another grant", demandState{posted: start, postedFor: 6}, 2400 * ms},
		{"the same grant", demandState{posted: start, postedFor: 7}, 10 * time.Second},
	} {
		if got := rules.noticeDue(tt.demand, 7).Sub(start); got != tt.want {
			t.Errorf("%s: due after %v, want %v", tt.name, got, tt.want)
		}
	}
}
