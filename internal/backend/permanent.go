package backend

// Permanent returns an error with err's message for a refusal that only an administrator can end.
// Package job does not retry such an error, which it recognizes by its method Permanent.
func Permanent(err error) error { return permanent{err} }

type permanent struct{ error }

func (p permanent) Unwrap() error { return p.error }

func (permanent) Permanent() bool { return true }

func (setup) Permanent() bool { return true }
