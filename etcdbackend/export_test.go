package etcdbackend

// NewWithClock is New with a clock that the test controls.
var NewWithClock = newBackend
