package compat

// outdated lists the released tests that may fail on the working tree, each with the reason. Some of
// them depend on a random order, and do not fail every time.
var outdated = map[*release]map[string]string{
	release2: {
		"locker.TestDoAllCompensatesOnce":         "DoAll requests its later keys concurrently, so their tokens are in no fixed order",
		"locker.TestHungTriesGiveTheirPlacesBack": "it expects eight renewals to hang within one TTL, but a silent server now gets fewer",
		"locker.TestPermitsLimitHolders":          idlePermit,
		"locker.TestWaiterTakesFirstFreeSlot":     idlePermit,
	},
	release3: {
		"locker.TestNoWaitIgnoresAnEarlierScan":       doubtedInspector,
		"locker.TestPermitGrantedDuringAnOfferIsKept": doubtedInspector,
	},
}

const (
	idlePermit       = "a waiter polls the slots instead of queuing for each, so a permit can idle for one poll"
	doubtedInspector = "its Inspector has no InspectsFor, so the Client also tries the slots that it reports as held"
)
