package outagetest

import (
	"fmt"
	"time"
)

// A span is how long a call takes, in seconds.
type span struct{ least, most float64 }

// check returns an error unless took is within s. A call may take a third longer, and slack besides.
func (s span) check(took, slack time.Duration) error {
	least := time.Duration(s.least * float64(time.Second))
	most := time.Duration(s.most*float64(time.Second))*4/3 + slack
	if took < least || took > most {
		return fmt.Errorf("it took %v, want %v to %v", took.Round(time.Millisecond), least, most.Round(time.Millisecond))
	}
	return nil
}

// limits is how long the first calls of an outage take to fail, and how long late ones do. A zero span
// is left out, because the call takes a minute. The backend must test that in fake time.
type limits struct{ acquire, waiter, release, inspect, late span }

var (
	// What the manual says about every backend.
	silentAcquire = span{9.5, 13}
	silentRelease = span{13, 15}
	lateSilent    = span{1.4, 1.5}
	lateRefused   = span{0, 0.1}
	lateEtcd      = span{0, 1.5} // once gRPC's dials time out, a silent server is like one that refuses
	handler       = span{handlerTime.Seconds(), handlerTime.Seconds()}

	promptly     = span{0, 1}
	shortRetries = span{4, 5}
)

const advisoryLocks = "Advisory locks"

// rows has the limits of each kind of backend.
var rows = map[string]struct{ silent, refusing limits }{
	"Redis, Redlock": {
		limits{silentAcquire, span{9.5, 13}, silentRelease, span{4.5, 11}, lateSilent},
		limits{span{1, 1}, span{3, 5}, shortRetries, promptly, lateRefused},
	},
	"Sentinel, Cluster": {
		limits{silentAcquire, span{}, silentRelease, span{4.5, 11}, lateSilent},
		limits{shortRetries, span{}, shortRetries, span{0, 5}, lateRefused},
	},
	"etcd": {
		limits{silentAcquire, span{9.5, 25}, silentRelease, span{9.5, 11}, lateEtcd},
		limits{span{9.5, 11}, span{9.5, 25}, silentRelease, span{9.5, 11}, lateRefused},
	},
	"SQL tables": {
		limits{silentAcquire, span{9.5, 11}, silentRelease, span{9.5, 11}, lateSilent},
		limits{promptly, promptly, shortRetries, promptly, lateRefused},
	},
	advisoryLocks: {
		limits{silentAcquire, span{9.5, 12}, span{9.5, 15}, span{3, 14}, lateSilent},
		limits{promptly, span{0, 11}, span{0, 15}, promptly, lateRefused},
	},
	"Kubernetes, S3": {
		limits{silentAcquire, span{9.5, 11}, silentRelease, span{9.5, 11}, lateSilent},
		limits{promptly, promptly, shortRetries, promptly, lateRefused},
	},
}
