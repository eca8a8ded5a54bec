package hint

// PingPrefix starts the keys that Client.Ping locks. They guard no work.
const PingPrefix = "locker-ping/"

// PastDeadline wraps the error of an Acquire that cannot succeed before its context's deadline. A Client
// does not retry it.
type PastDeadline struct{ Err error }

func (e PastDeadline) Error() string { return e.Err.Error() }

func (e PastDeadline) Unwrap() error { return e.Err }

// LossWitness is a lease's State that can explain a loss which its backend has reported.
type LossWitness interface {
	// ServerLostData reports whether the server has lost the lease with its data. It must not block.
	ServerLostData() bool
}
