// Package script defines the stored format and the Lua scripts that change it. It builds calls
// and decodes replies, and does no I/O.
//
// Each step on a lock runs inside one script, so it is atomic. Every step is safe to repeat.
package script

import (
	"crypto/sha1" //nolint:gosec // Redis names scripts by their SHA-1.
	"embed"
	"encoding/hex"
	"fmt"
	"sync"
	"time"
)

// These durations are part of the protocol between the processes that share a lock.
const (
	// TombstoneTTL is how long a finished request is remembered. It covers a release's retries.
	TombstoneTTL = 15 * time.Second
	// lateTombstoneTTL applies if a copy of the request may be in flight. TCP retransmits for
	// about 100 seconds, even after the connection is closed.
	lateTombstoneTTL = 2 * time.Minute
	// waiterTimeout is how long a waiter keeps its position without polling.
	waiterTimeout = 3500 * time.Millisecond
	// Grace is how long a free lock is reserved for a waiter that was woken.
	Grace = 300 * time.Millisecond
)

//go:embed lua
var files embed.FS

// A Script returns its source and the SHA-1 of the source. It is assembled on first use.
type Script func() (source, sha string)

// assemble concatenates the constants and the named Lua files.
func assemble(names ...string) Script {
	return sync.OnceValues(func() (string, string) {
		source := fmt.Appendf(nil,
			"local TOMBSTONE_TTL, LATE_TOMBSTONE_TTL, WAITER_TIMEOUT, GRACE = %s, %s, %s, %s\n",
			micros(TombstoneTTL), micros(lateTombstoneTTL), micros(waiterTimeout), micros(Grace))
		source = fmt.Appendf(source, "local MAX_RECOVERY, ROLL_CALL, EXAMINED, NO_MARKER = %s, %s, %s, %q\n",
			micros(MaxRecovery), micros(RollCallTime), micros(examined), NoMarker)
		for _, name := range names {
			text, err := files.ReadFile("lua/" + name + ".lua")
			if err != nil {
				panic(err) // the files are embedded
			}
			source = append(source, text...)
		}
		sum := sha1.Sum(source) //nolint:gosec // See the import.
		return string(source), hex.EncodeToString(sum[:])
	})
}

// Scripts that are not about one lock. Their files describe their arguments and replies.
var (
	Probe    = assemble("probe")
	Identify = assemble("identify")
	Guard    = assemble("guard")
)
