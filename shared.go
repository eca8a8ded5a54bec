package locker

// WithShared takes a lock as a reader. Any number of readers can hold a key together. They exclude
// the writer, which is an ordinary lock on the same key, and a waiting writer stops new readers.
// Each reader is renewed, lost and released on its own.
//
// A writer's token exceeds those of all earlier readers, but readers' tokens are in no particular
// order. A reader must not present its token to a guard: use Get, not Read or Set.
//
// A reader cannot become a writer or the reverse, and cannot take its key again: a writer that
// arrived in between would block it forever. WithShared cannot be combined with [WithPermits],
// [WithMinHold], [Client.Lead] or a job. If it is a Client's default, the Client takes no exclusive
// locks. Without Capabilities.Shared, the error matches [errors.ErrUnsupported].
func WithShared() Option {
	return option(func(s *settings) error { s.shared = true; return nil })
}

// Shared reports whether the lock was taken with [WithShared].
func (l *Lock) Shared() bool { return l.settings.shared }
