//go:build linux

package command

import (
	"strings"
	"testing"
)

// A message about a mistake names what the user typed, and suggests only what would work.
func TestMessagesNameTheMistake(t *testing.T) {
	t.Parallel()
	locks := lockFolder(t)
	for _, c := range []struct {
		script string
		code   int
		says   string
		omits  string
	}{
		{script: "locker run --grace 30s true", code: 64, says: "at most 10s, which is two thirds of --ttl 15s; lower it, or set --ttl 1m30s"},
		{script: "locker run --grace 1s --ttl 1s true", code: 64, says: "at most 666ms,"},
		{script: "locker run --grace 20d true", code: 64, says: "at most 10s", omits: "set --ttl"},
		{script: "locker run --grace 0 true", code: 64, says: "must be positive", omits: "--ttl"},
		{script: "locker run --key k --grace 30s --ttl 1m30s true"},
		{script: "locker run --grace 666ms --ttl 1s --no-wait no-such-command", code: 127},

		{script: "locker run no-such-command --daily", code: 127, omits: "--key"},
		{script: "locker run nightly true", code: 127, says: "did you mean --key nightly?"},
		{script: "locker run nightly --no-wait true", code: 127, says: "did you mean --key nightly?"},

		{script: "locker run --permits 2 --period 7 true", code: 64, says: "with --period:"},
		{script: "locker run --shared --keep-checkpoint true", code: 64, says: "with --keep-checkpoint:"},
		{script: "locker run --shared --record true", code: 64, says: "with --record:"},
		{script: "locker run --min-hold 2s --max-hold 1s true", code: 64, says: "--min-hold 2s: must not exceed --max-hold 1s"},
		{script: "locker run --timeout -1s true", code: 64, says: "--timeout"},
		{script: "locker run --conflict-exit-code 256 true", code: 64, says: "--conflict-exit-code"},
		{script: "LOCKER_TICKET= locker run true", code: 64, says: "LOCKER_TICKET is empty", omits: "--ticket"},
		{script: "locker run --ticket= true", code: 64, says: "--ticket is empty", omits: "LOCKER_TICKET"},
		{script: "LOCKER_TICKET=$(locker acquire --key t --hold 1s) locker run --shared true", code: 64, says: "LOCKER_TICKET cannot"},
		{script: "locker acquire --key k", code: 64, says: "--hold is missing"},
		{script: "locker show k --permits 65", code: 64, says: "--permits 65:", omits: "requires a key"},
	} {
		s := shell(t, locks, c.script)
		code, message := s.code(), s.err.String()
		misleads := c.omits != "" && strings.Contains(message, c.omits)
		if code != c.code || !strings.Contains(message, c.says) || misleads {
			t.Errorf("%s: got %d, %q; want %d, with %q and without %q", c.script, code, message, c.code, c.says, c.omits)
		}
	}
}
