package topology

import (
	"cmp"
	"slices"
	"time"
)

// settleTime is how long a majority may lag behind a failover. Sentinels exchange their
// configurations every two seconds.
const settleTime = 4 * time.Second

// configuration is a primary, and the epoch of the failover that promoted it.
type configuration struct {
	primary string
	epoch   int // 0 if the user may not read it
}

// sentinelView is what one Sentinel reports.
type sentinelView struct {
	configuration
	replicas  int
	downAfter time.Duration // the silence after which it suspects the primary; 0 if unknown
	peers     int           // the number of other Sentinels that it knows, listed in the URL or not
	announced bool          // it has just published +switch-master
}

// poll is the result of one survey of the Sentinels.
type poll struct {
	views   []sentinelView // at least one
	demoted bool           // the chosen primary has just said that it is a replica
	refuted string         // the address from [choice.challenger], if that server is down or a replica
}

// choice decides which primary to use when Sentinels disagree.
//
// A majority wins, unless its primary is down or a replica. Otherwise the highest epoch wins. Epochs
// alone cannot decide, because Sentinels that restart from a template begin again at 0.
//
// A failover shows on one Sentinel first. So an announced one is followed at once, and a majority
// has settleTime to catch up before it takes the choice back to a lower epoch.
//
// A URL can list too few Sentinels to ever show a majority, such as one address for all. What they
// once said must then not stand for good; see [choice.appeals].
type choice struct {
	listed int // the number of Sentinels in the URL

	configuration                        // empty until a Sentinel has replied
	confirmed     bool                   // a majority has named primary
	dissent       time.Time              // since when a lower epoch or an appeal has won; zero if none has
	appealed      bool                   // the latest survey was an appeal
	outvoted      map[configuration]bool // those that have lost to a majority despite a higher epoch
}

func newChoice(listed int) choice {
	return choice{listed: listed, outvoted: make(map[configuration]bool)}
}

// announce follows an announced failover to a higher epoch, without waiting for other Sentinels.
func (c *choice) announce(view sentinelView) {
	if view.announced && view.epoch > c.epoch {
		c.adopt(view.configuration)
	}
}

// challenger returns the majority's primary if it would displace the chosen one without a higher
// epoch, or beat a newer one among views. The caller must then check that server for [poll.refuted].
func (c *choice) challenger(views []sentinelView) (addr string, ok bool) {
	winner, ok := c.winner(views)
	if !ok {
		return "", false
	}
	displacesChoice := c.primary != "" && c.primary != winner.primary && c.epoch >= winner.epoch
	beatsNewer := slices.ContainsFunc(views, func(view sentinelView) bool {
		return view.epoch > winner.epoch && !c.outvoted[view.configuration]
	})
	return winner.primary, displacesChoice || beatsNewer || c.appeals(views)
}

// tally updates the choice after a survey.
func (c *choice) tally(p poll, now time.Time) {
	if p.demoted {
		c.confirmed = false
	}
	winner, ok := c.winner(p.views)
	c.appealed = c.appeals(p.views)
	behind := winner.epoch < c.epoch && !c.allRestarted(p.views)
	mayBeLagging := (behind || c.appealed) && !p.demoted
	switch {
	case !ok, winner.primary == p.refuted:
		c.dissent = time.Time{}
		c.followNewest(p)
	case mayBeLagging && !c.disputed():
		c.dissent = now
	case mayBeLagging && now.Sub(c.dissent) < settleTime: // it still has time
	default:
		c.followMajority(winner, p.views)
	}
}

// disputed reports whether a majority is about to overrule the choice, unless it catches up.
func (c *choice) disputed() bool { return !c.dissent.IsZero() }

// winner returns the configuration of the majority. If all listed Sentinels have restarted, their
// newest one counts as that, since none is left to speak for the choice. So does an appeal.
func (c *choice) winner(views []sentinelView) (_ configuration, ok bool) {
	majority, ok := majorityOf(views, c.listed)
	if !ok && (c.allRestarted(views) || c.appeals(views)) {
		return newestOf(views), true
	}
	return majority, ok
}

func (c *choice) allRestarted(views []sentinelView) bool {
	return len(views) == c.listed && newestOf(views).epoch < c.epoch
}

// appeals reports whether all listed Sentinels, without being a majority, name a configuration that
// followNewest passes over. They may be a stale minority, or the choice may have come from one. So an
// appeal wins only like a majority that lags: if it lasts, and its primary confirms that role.
func (c *choice) appeals(views []sentinelView) bool {
	if len(views) != c.listed {
		return false
	}
	newest := newestOf(views)
	unanimous := !slices.ContainsFunc(views, func(view sentinelView) bool { return view.primary != newest.primary })
	announced := slices.ContainsFunc(views, func(view sentinelView) bool { return view.announced })
	_, isMajority := majorityOf(views, c.listed)
	lostVote := newest.epoch >= c.epoch && c.outvoted[newest]
	losesTie := newest.epoch == c.epoch && newest.primary != c.primary && c.confirmed && !announced
	return unanimous && !isMajority && (lostVote || losesTie)
}

// followMajority adopts winner, and remembers the newer configurations that it has beaten.
func (c *choice) followMajority(winner configuration, views []sentinelView) {
	if c.epoch > winner.epoch {
		c.outvoted[c.configuration] = true
	}
	for _, view := range views {
		if view.epoch > winner.epoch {
			c.outvoted[view.configuration] = true
		}
	}
	c.adopt(winner)
	c.confirmed = true
}

// followNewest adopts the highest epoch, if that is not lower than the choice's.
func (c *choice) followNewest(p poll) {
	for _, view := range p.views {
		if view.primary == p.refuted || c.outvoted[view.configuration] {
			continue
		}
		// Equal epochs cannot order two primaries, and all are equal if the user may not read them.
		// A minority then replaces a majority's choice only by announcing a failover.
		winsTie := !c.confirmed || view.announced
		if view.epoch > c.epoch || view.epoch == c.epoch && winsTie {
			c.adopt(view.configuration)
		}
	}
}

func (c *choice) adopt(next configuration) {
	if next.primary != c.primary {
		c.confirmed = false
	}
	c.configuration = next
	c.dissent = time.Time{}
	delete(c.outvoted, next)
}

func newestOf(views []sentinelView) configuration {
	byEpoch := func(a, b sentinelView) int { return cmp.Compare(a.epoch, b.epoch) }
	return slices.MaxFunc(views, byEpoch).configuration
}

// majorityOf returns the newest configuration of the primary that more than half of all Sentinels
// name. That includes those that the URL omits, which may have promoted another.
func majorityOf(views []sentinelView, listed int) (_ configuration, ok bool) {
	byPrimary := make(map[string][]sentinelView)
	for _, view := range views {
		byPrimary[view.primary] = append(byPrimary[view.primary], view)
	}
	for _, agreeing := range byPrimary {
		// Only their own count is used. A stale Sentinel may still count those that they have replaced.
		total := listed
		for _, view := range agreeing {
			total = max(total, view.peers+1)
		}
		if len(agreeing) > total/2 {
			return newestOf(agreeing), true
		}
	}
	return configuration{}, false
}
