package etcdbackend_test

import (
	"strings"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/servertest"
)

func wantFinding(t *testing.T, b locker.Reviewer, topic string, severity locker.Severity, text string) {
	t.Helper()
	findings, err := b.Review(t.Context())
	must(t, err)
	for _, f := range findings {
		if f.Topic == topic && f.Severity == severity && strings.Contains(f.Message, text) {
			return
		}
	}
	t.Errorf("got %v, want %s: %v with %q", findings, topic, severity, text)
}

func TestReviewOneServer(t *testing.T) {
	t.Parallel()
	b := shared(t).open()
	wantFinding(t, b, "replicas", locker.SeverityWarning, "fewer than 3")
	wantFinding(t, b, "storage", locker.SeverityOK, "no alarms")
	wantFinding(t, b, "permissions", locker.SeverityOK, "read and write")
}

func TestReviewCluster(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	wantFinding(t, open(t, servertest.EtcdThree(t).URL), "replicas", locker.SeverityOK, "1 of 3")
}
