package pgbackend_test

import (
	"context"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

func TestSlowQueryLog(t *testing.T) {
	t.Parallel()
	server := start(t, "-c", "log_min_duration_statement=250", "-c", "log_line_prefix=%m [%p] ")
	pooler := servertest.PgBouncer(t, server, "session")
	const longName = "&application_name=a-name-that-is-longer-than-the-label-of-a-session-may-be"
	holder := open(t, server.URL)
	acquire(t, holder, request("written"))
	acquire(t, holder, reading(request("read")))

	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	wait(ctx, open(t, server.URL+longName), request("read"))
	wait(ctx, open(t, pooler.URL+longName), reading(request("written")))
	var log string
	eventually(t, "each kind of round is logged", func() bool {
		text, err := os.ReadFile(server.LogFile())
		servertest.Must(t, err)
		log = string(text)
		return strings.Contains(log, "EXECUTE locker_resume") && strings.Contains(log, "EXECUTE locker_keep_queue_shared")
	})
	for entry := range strings.SplitSeq(log, "LOG:") {
		if strings.Contains(entry, "EXECUTE locker_wait") && len(entry) >= 1000 {
			t.Fatalf("a round is logged with %d bytes: %s", len(entry), entry)
		}
	}

	message := servertest.WantFinding(t, holder, "logging", locker.SeverityWarning, "250ms")
	_, advice, _ := strings.Cut(message, "have an administrator run ")
	exec(t, direct(t, server.URL), advice)
	findings, err := open(t, server.URL).Review(t.Context())
	if err != nil || slices.ContainsFunc(findings, func(f locker.Finding) bool { return f.Topic == "logging" }) {
		t.Errorf("after %s: %v, %v", advice, findings, err)
	}
}
