package locker

// Refuser is for backend authors. It is an optional interface for a [Locker] that knows when a
// failed Acquire has left nothing behind. [Client] does not withdraw such a request, which spares a
// server that is already in trouble. It does not follow Unwrap to find a Refuser.
//
// The error of a Refuser's Acquire SHOULD match [ErrRefused] if nothing that the call sent has taken
// or can still take effect, and MUST NOT match it otherwise.
type Refuser interface {
	// RefusesFor reports whether ErrRefused from the Acquire of l can be trusted. It MUST be false
	// unless l is the receiver: a type that embeds the backend may make several calls, and return
	// only the last error.
	RefusesFor(l Locker) bool
}
