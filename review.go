package locker

import (
	"context"
	"fmt"
)

// Reviewer is a Locker that can examine its server's configuration. Find it with [As].
type Reviewer interface {
	// Review reports on the server settings that affect locks. It changes none of them.
	// A setting that the server does not reveal is a finding, not an error.
	Review(ctx context.Context) ([]Finding, error)
}

// Finding is one result of a configuration review.
type Finding struct {
	// Topic is one word, such as "eviction", "persistence", "replicas", "pooler" or "permissions".
	Topic    string
	Severity Severity
	// Message names the setting, its effect on locks and, if needed, what to change.
	Message string
}

// Severity ranks a [Finding].
type Severity uint8

// The severities, from least to most serious.
const (
	SeverityOK      Severity = iota // nothing needs to change
	SeverityWarning                 // a fault, such as a restart, weakens a guarantee
	SeverityUnsafe                  // a lock can be granted twice in normal operation
)

// String returns "ok", "warning" or "unsafe".
func (s Severity) String() string {
	names := [...]string{"ok", "warning", "unsafe"}
	if int(s) < len(names) {
		return names[s]
	}
	return fmt.Sprintf("Severity(%d)", uint8(s))
}
