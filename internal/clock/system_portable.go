//go:build (!linux && !darwin) || locker_portable

package clock

// system returns the clock of Windows and the BSDs, on which a suspend counts only if Go's monotonic clock
// counts it. The build tag locker_portable selects it on Linux, for testing.
func system() Clock { return monotonic{} }
