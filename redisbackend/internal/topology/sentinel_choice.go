package topology

import (
	"cmp"
	"slices"
	"time"
)

// settleTime is how long a majority may lag behind a failover. Sentinels exchange their
// configurations every two seconds.
const settleTime = 4 * time.Second

// sentinelView is what one Sentinel reports.
type sentinelView struct {
	sentinel string // its own address
	primary  string
	epoch    int
	hasEpoch bool // false if the user may not read it
	replicas int
}

// choice decides which primary to use when Sentinels disagree.
//
// A higher epoch is followed at once, even from one Sentinel, because that is how a failover first
// shows. But Sentinels that restart from a template begin again at epoch 0. So a majority that keeps
// to a lower epoch overrules the higher one.
type choice struct {
	size int // the number of Sentinels in the URL

	primary   string // empty until a Sentinel has replied
	epoch     int
	confirmed bool      // a majority has named primary
	dissent   time.Time // since when a majority has reported a lower epoch; zero if it has not

	// An epoch below overruled may date from before the restart. It counts only from a majority, or
	// from a Sentinel that has since agreed with the choice.
	overruled int
	agreed    map[string]bool
}

func newChoice(size int) choice { return choice{size: size, agreed: make(map[string]bool)} }

// hear considers the view of a single Sentinel.
func (c *choice) hear(view sentinelView) {
	mayPredateRestart := view.epoch < c.overruled && !c.agreed[view.sentinel]
	// Epochs cannot order two primaries if they are equal. Only a majority then replaces a majority's choice.
	winsTie := !c.confirmed || !view.hasEpoch
	newer := view.epoch > c.epoch || view.epoch == c.epoch && winsTie
	if newer && !mayPredateRestart {
		c.adopt(view)
	}
	c.noteAgreement(view)
}

// tally considers the replies to one survey of all Sentinels, of which there is at least one. If
// demoted is true, the chosen primary has just said that it is a replica.
func (c *choice) tally(views []sentinelView, demoted bool, now time.Time) {
	suspect := c.primary
	if demoted {
		c.confirmed = false
	}
	allRestarted := len(views) == c.size && newestView(views).epoch < c.epoch
	if allRestarted {
		c.overrule(newestView(views))
	}
	for _, view := range views {
		c.hear(view)
	}
	majority, ok := majorityOf(views, c.size)
	refuted := demoted && c.primary == suspect // the demotion says nothing against a successor
	settled := c.disputed() && now.Sub(c.dissent) >= settleTime
	switch {
	case !ok:
		c.dissent = time.Time{}
	case majority.epoch >= c.epoch:
		c.adopt(majority)
		c.confirmed = true
	case refuted, settled:
		c.overrule(majority)
		c.confirmed = true
	case !c.disputed():
		c.dissent = now
	}
	for _, view := range views {
		c.noteAgreement(view)
	}
}

// disputed reports whether a majority is about to overrule the choice, unless it catches up.
func (c *choice) disputed() bool { return !c.dissent.IsZero() }

// matches reports whether a Sentinel agrees with the choice.
func (c *choice) matches(view sentinelView) bool {
	return view.primary == c.primary && view.epoch == c.epoch
}

func (c *choice) noteAgreement(view sentinelView) {
	if c.matches(view) {
		c.agreed[view.sentinel] = true
	}
}

func (c *choice) adopt(view sentinelView) {
	if view.primary != c.primary {
		c.confirmed = false
	}
	c.primary = view.primary
	c.epoch = view.epoch
	c.dissent = time.Time{}
}

// overrule adopts a view with a lower epoch.
func (c *choice) overrule(view sentinelView) {
	c.overruled = max(c.overruled, c.epoch+1)
	clear(c.agreed)
	c.adopt(view)
}

func newestView(views []sentinelView) sentinelView {
	return slices.MaxFunc(views, func(a, b sentinelView) int { return cmp.Compare(a.epoch, b.epoch) })
}

// majorityOf returns the newest view of the primary that more than half of size Sentinels name.
func majorityOf(views []sentinelView, size int) (_ sentinelView, ok bool) {
	byPrimary := make(map[string][]sentinelView)
	for _, view := range views {
		byPrimary[view.primary] = append(byPrimary[view.primary], view)
	}
	for _, agreeing := range byPrimary {
		if len(agreeing) > size/2 {
			return newestView(agreeing), true
		}
	}
	return sentinelView{}, false
}
