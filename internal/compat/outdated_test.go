package compat

// outdated lists the released tests that may fail on the working tree, each with the reason. Some of
// them depend on a random order, and do not fail every time.
var outdated = map[*release]map[string]string{
	release3: {
		"locker.TestNoWaitIgnoresAnEarlierScan":       doubtedInspector,
		"locker.TestPermitGrantedDuringAnOfferIsKept": doubtedInspector,
	},
	release4: {
		"job.TestSkipAtABoundaryWarns": "that warning comes with the next run, once the skip is known to have cost one",
	},
}

const doubtedInspector = "its Inspector has no InspectsFor, so the Client also tries the slots that it reports as held"
