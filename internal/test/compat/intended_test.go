package compat

import (
	"slices"
	"strings"
)

// A rule is an intended difference between a release's command and today's.
type rule struct {
	reason string
	covers func(change) bool
}

const (
	exitUsage       = 64
	exitUnavailable = 69
)

var intended = []rule{
	{"input that a release refused may be accepted", func(c change) bool {
		return c.before.exit == exitUsage && c.now.exit != exitUsage && c.now.exit != exitUnavailable
	}},

	{"listing advisory locks is a usage error, as in ccbf24b, because a retry cannot help", func(c change) bool {
		return c.release == release1 && c.only("exit code") && c.asIn(release2) &&
			strings.Contains(c.before.stderr, "cannot list its locks")
	}},
	{"run as a read-only role is a usage error, as in ccbf24b, because a retry cannot help", func(c change) bool {
		return c.release == release1 && c.only("exit code") && c.asIn(release2) &&
			c.in.url == readerURL && c.in.args[0] == "run"
	}},

	// Faults of ccbf24b.
	{"advice is printed only on a terminal, because cron mails it", func(c change) bool {
		return c.release == release2 && c.only("silence") && c.now.stderr == "" &&
			strings.Contains(c.before.stderr, "warning:")
	}},
	{"ccbf24b took a job's arguments for its own after an empty one", func(c change) bool {
		args, argv := c.in.args, c.now.argv
		return c.release == release2 && slices.Contains(args, "") &&
			(c.asIn(release1) || len(argv) > 1 && argv[1] == "" && slices.Equal(argv[1:], args[len(args)-len(argv)+1:]))
	}},
	{"ccbf24b masked a holder in JSON that only resembled a URL", func(c change) bool {
		return c.release == release2 && c.only("JSON") && c.asIn(release1)
	}},

	// Input with which a release took the wrong lock, or ran the wrong program.
	{"a second URL, a password or a space after an etcd prefix is refused", func(c change) bool {
		return c.release == release1 && c.now.exit == exitUsage && slices.Contains(wrongURLs, c.in.url)
	}},
	{"--key $UNSET before another flag or -- is refused", func(c change) bool {
		return c.release == release1 && c.now.exit == exitUsage && (c.has("--key", "--no-wait") || c.has("--key", "--"))
	}},
	{"--no-wait true is refused, because it ran true instead of the job", func(c change) bool {
		return c.release == release1 && c.now.exit == exitUsage && c.has("--no-wait", "true")
	}},
	{"show $UNSET is refused, because it reported a free lock", func(c change) bool {
		return c.now.exit == exitUsage && c.has("show", "")
	}},

	// Input that risks two holders.
	{"a key that ends in a carriage return gets a warning", func(c change) bool {
		return c.only("silence") && c.has("--key", "k\r")
	}},
	{"a key that is also a later flag gets a warning", func(c change) bool {
		return c.release == release1 && c.only("silence") && c.has("--key", "-n")
	}},
}

// only reports whether all differences are in one aspect.
func (c change) only(aspect string) bool {
	return !slices.ContainsFunc(c.differences(), func(d string) bool { return !strings.HasPrefix(d, aspect) })
}

// asIn reports whether today's outcome is that of another release.
func (c change) asIn(r *release) bool {
	c.before = c.all[r]
	return len(c.differences()) == 0
}

// has reports whether the arguments contain word followed by next.
func (c change) has(word, next string) bool {
	i := slices.Index(c.in.args, word)
	return i >= 0 && i+1 < len(c.in.args) && c.in.args[i+1] == next
}
