package routine

import (
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

// An event is something that happens every day to a healthy deployment.
type event struct {
	name string
	// on returns how to cause the event, or the zero action if it does not apply.
	on func(subject) action
	// frees excuses a lost lock on a backend that declares it in Capabilities.EarlyFree.
	frees locker.EarlyFree

	serverWide bool // it affects every client of the deployment
	losesReply bool // the outcome of a call that cannot be repeated is unknown
	thorough   bool // the costly calls meet it too
	slow       bool // it takes a timeout to notice
	tlsMatters bool // TLS changes how a client notices it
	interrupts bool // no server replies for a while; see playInterruption
}

// An action causes an event. It is played before each call, unless it can be played only once.
type action struct {
	play func(*scene)
	once bool
	// keepsLocks means that the servers lose no data, so locks must survive in spite of event.frees.
	keepsLocks bool
}

// restartTime is how long a restarting endpoint refuses connections.
const restartTime = 300 * time.Millisecond

// pauseTime is how long a paused server reads no requests.
const pauseTime = 9 * time.Second

var events = []event{{
	name:       "server-closes-idle-connections",
	tlsMatters: true,
	frees:      locker.EarlyFreeDisconnect,
	on:         everywhere(func(s *scene) { s.net.hangUp(anyAddress) }),
}, {
	name:     "nat-resets-idle-connections",
	thorough: true,
	frees:    locker.EarlyFreeDisconnect,
	on:       everywhere(func(s *scene) { s.net.afflict(anyAddress, resetRequest) }),
}, {
	name:  "nat-drops-idle-connections",
	frees: locker.EarlyFreeDisconnect,
	slow:  true,
	on: func(s subject) action {
		timesOut := s.own && s.ownTimesOut || !s.own && s.urlTimesOut
		return onceIf(timesOut, func(s *scene) { s.net.afflict(anyAddress, dropAll) })
	},
}, {
	name: "nat-drops-pipeline-connections",
	slow: true,
	on: func(s subject) action {
		return onceIf(s.own && s.ownPipelines, func(s *scene) {
			servertest.Must(s.t, s.app.fillPipelines())
			s.net.afflict(anyAddress, dropAll)
			servertest.Must(s.t, s.app.sendPipeline())
		})
	},
}, {
	name:       "server-pauses",
	slow:       true,
	interrupts: true,
	on: func(s subject) action {
		return onceIf(s.outlastsPause, func(s *scene) { s.net.pause(pauseTime) })
	},
}, {
	name:       "server-refuses-connections-briefly",
	interrupts: true,
	on: func(s subject) action {
		return onceIf(s.outlastsRefusal, func(s *scene) { time.AfterFunc(restartTime, s.net.refuseAll()) })
	},
}, {
	name:       "one-request-is-reset",
	tlsMatters: true,
	frees:      locker.EarlyFreeDisconnect,
	on:         everywhere(func(s *scene) { s.net.afflictNext(resetRequest) }),
}, {
	name:       "one-reply-is-reset",
	frees:      locker.EarlyFreeDisconnect,
	losesReply: true,
	on:         everywhere(func(s *scene) { s.net.afflictNext(resetReply) }),
}, {
	name: "one-request-is-rejected",
	on: func(s subject) action {
		return repeatIf(s.reject != nil, func(s *scene) { s.net.afflictNext(rejectRequest) })
	},
}, {
	name:  "one-endpoint-drains",
	frees: locker.EarlyFreeDisconnect,
	on: onEndpoint(func(s *scene) {
		s.net.route(s.endpoint, nowhere)
		s.net.hangUp(s.endpoint)
	}),
}, {
	name:  "one-endpoint-restarts",
	frees: locker.EarlyFreeDisconnect,
	on: onEndpoint(func(s *scene) {
		undo := s.net.route(s.endpoint, nowhere)
		s.net.afflict(s.endpoint, resetRequest)
		time.AfterFunc(restartTime, undo)
	}),
}, {
	name: "one-endpoint-is-silent",
	on: func(s subject) action {
		clientHangs := s.own && s.ownAwaitsAll
		return onceIf(s.failing != "" && !clientHangs, func(s *scene) { s.net.freeze(s.endpoint) })
	},
}, {
	name:     "one-endpoint-answers-with-errors",
	thorough: true,
	on: func(s subject) action {
		return onceIf(s.failing != "", func(s *scene) {
			s.net.route(s.endpoint, s.failing)
			s.net.hangUp(s.endpoint)
		})
	},
}, {
	name: "another-key-is-blocked",
	on: func(s subject) action {
		return onceIf(s.block != nil, func(s *scene) { s.block(s.t, s.neighbor) })
	},
}, {
	name:       "planned-switchover",
	frees:      locker.EarlyFreeFailover,
	serverWide: true,
	on:         func(s subject) action { return s.switchover },
}, {
	name:       "auth-token-rotates",
	serverWide: true,
	on:         func(s subject) action { return s.newToken },
}, {
	name:       "password-rotates",
	frees:      locker.EarlyFreeDisconnect,
	serverWide: true,
	on: func(s subject) action {
		// A URL has a fixed password. Closing the connections makes the client use the new one.
		return onceIf(s.own && s.rotate.play != nil, func(s *scene) {
			s.rotate.play(s)
			s.net.hangUp(anyAddress)
		})
	},
}, {
	name: "operator-reloads-a-setting",
	on:   func(s subject) action { return s.reload },
}}

func everywhere(play func(*scene)) func(subject) action {
	return func(subject) action { return action{play: play} }
}

func onEndpoint(play func(*scene)) func(subject) action {
	return func(s subject) action { return onceIf(s.endpoint != "", play) }
}

func repeatIf(applies bool, play func(*scene)) action {
	if !applies {
		return action{}
	}
	return action{play: play}
}

func onceIf(applies bool, play func(*scene)) action {
	a := repeatIf(applies, play)
	a.once = true
	return a
}
