package command

import (
	"context"
	"fmt"
	"net/url"
	"os"
	"strings"

	"github.com/locker/locker"
)

// heldVariable lists the grants of all enclosing runs, as " KEY:TOKEN:LABEL " for each. LOCKER_KEY
// names only one key of the innermost run.
const heldVariable = "LOCKER_HELD"

func keyPrefix(key string) string { return " " + url.QueryEscape(key) + ":" }

// grantEntry returns a grant's entry in heldVariable. Without a label, it returns the entry's start.
func grantEntry(key string, token uint64, label string) string {
	entry := fmt.Sprintf("%s%d:", keyPrefix(key), token)
	if label != "" { // it tells two servers apart that have issued the same token
		entry += url.QueryEscape(label) + " "
	}
	return entry
}

// checkNested refuses an unlimited wait for a key that an enclosing run holds. It asks the server,
// because that run may have ended or may use another backend. It leaves errors to the acquire.
func checkNested(ctx context.Context, l locker.Locker, keys []string, shared bool) error {
	ctx, cancel := context.WithTimeout(ctx, serverTimeout)
	defer cancel()
	enclosing := os.Getenv(heldVariable)
	for _, key := range keys {
		if !strings.Contains(enclosing, keyPrefix(key)) {
			continue
		}
		h, err := inspect(ctx, l, key)
		if err != nil || h.parked() != "" {
			continue
		}
		// A backend names only one of several readers.
		byCaller := h.Readers > 1 || strings.Contains(enclosing, grantEntry(key, h.Token, h.Holder))
		canJoin := shared && h.Readers > 0 && h.Waiters <= 0 // a waiting writer stops new readers
		if byCaller && !canJoin {
			return usagef("%q is held by the locker run that started this command, so the wait would never end; "+
				"remove one of the two, or to queue this command in the background, start it with setsid and add --wait 1h before any --", key)
		}
	}
	return nil
}
