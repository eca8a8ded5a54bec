// Package builtin lists the URL schemes that this module's backends have registered. They are kept apart
// from those of a program, which take precedence.
package builtin

import "sync"

// Openers maps each scheme to the function that opens it. Package backend adds them, and package locker
// calls them. Their type cannot be named here, because package locker imports this one.
var Openers sync.Map
