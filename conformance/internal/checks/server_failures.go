package checks

import (
	"context"
	"time"
)

// serverFailure is a fault of the whole server, after which service must resume.
type serverFailure struct {
	name   string // in reports
	check  string
	needs  need
	causes serverFault
	hooks  func(Server) (begin, end hook) // end is zero if begin returns after the fault
	lasts  func(*trial) time.Duration     // from begin to end
}

// hook is a function of the harness with the name of its field.
type hook struct {
	field string
	call  func(context.Context) error
}

// serverFailures lists the faults that [resumes] applies. Server.Wipe leaves no lease to watch, and a
// server can take long to start without its data, so restart-without-data covers it.
var serverFailures = []serverFailure{{
	name: "a pause", check: "resumes-after-pause", needs: needPause, causes: serverStall, lasts: beyondALease,
	hooks: func(s Server) (begin, end hook) {
		return hook{"Server.Pause", s.Pause}, hook{"Server.Resume", s.Resume}
	},
}, {
	name: "refusing writes", check: "resumes-after-refusal", needs: needRefuseWrites, causes: serverStall, lasts: beyondAnExpiry,
	hooks: func(s Server) (begin, end hook) {
		return hook{"Server.RefuseWrites", s.RefuseWrites}, hook{"Server.AcceptWrites", s.AcceptWrites}
	},
}, {
	// This is the run's first restart, so an expiry that counts from the server's start is far off.
	name: "a crash", check: "resumes-after-crash", needs: needCrash, causes: serverRestart, lasts: noTime,
	hooks: func(s Server) (begin, end hook) { return hook{"Server.Crash", s.Crash}, hook{} },
}, {
	name: "a stop", check: "resumes-after-stop", needs: needKill, causes: serverRestart, lasts: longStop,
	hooks: func(s Server) (begin, end hook) {
		return hook{"Server.Kill", s.Kill}, hook{"Server.Start", s.Start}
	},
}, {
	name: "a clean restart", check: "resumes-after-restart", needs: needRestart, causes: serverRestart, lasts: noTime,
	hooks: func(s Server) (begin, end hook) { return hook{"Server.Restart", s.Restart}, hook{} },
}}

func noTime(*trial) time.Duration { return 0 }

func beyondALease(t *trial) time.Duration { return t.TTL + t.TTL/10 }

// beyondAnExpiry also lets the server's expiry task find a brief lease, and fail to remove it.
func beyondAnExpiry(t *trial) time.Duration {
	return max(beyondALease(t), t.briefTTL()+t.overstay()+t.TTL/10)
}

// longStop outlasts a client's first attempts to reconnect. A lock with the default TTL survives it.
func longStop(t *trial) time.Duration { return max(6*time.Second, beyondALease(t)) }

// resumeChecks returns a check for each of the [serverFailures] that causes the given events.
func resumeChecks(causes serverFault) []check {
	var checks []check
	for _, f := range serverFailures {
		if f.causes != causes {
			continue
		}
		checks = append(checks, check{
			name: f.check,
			clause: "After " + f.name + ", the server's clients work again. A lease that was abandoned before " +
				"ends on time, and a new one is renewed and expires.",
			needs:      f.needs,
			disruptive: true,
			extraTime:  3 * reconnectLimit,
			run:        func(t *trial) { t.resumes(f) },
		})
	}
	return checks
}

// during calls f while the server has a fault. It ends the fault even if the check is interrupted.
func (t *trial) during(causes serverFault, begin, end hook, f func()) {
	t.disrupt(causes, begin.field, begin.call)
	if end.call != nil {
		defer t.outside(end.field, func(ctx context.Context) error { return end.call(context.WithoutCancel(ctx)) })
	}
	f()
}
