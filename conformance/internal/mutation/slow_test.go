//go:build unix

package mutation

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/locker/locker/conformance/internal/checks"
	"github.com/locker/locker/internal/faketime"
)

// A harness that is slow to resume its server makes the short pause a long one, which no lock survives.
func TestSlowResumeIsNotTheBackendsFault(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		h := harnesses["cas"](t)
		h.TTL = time.Second
		resume := h.Server.Resume
		h.Server.Resume = func(ctx context.Context) error {
			time.Sleep(h.TTL)
			return resume(ctx)
		}
		result, err := checks.RunOne(t.Context(), h, "server-pause")
		if err != nil || result.Outcome != checks.Skipped || !strings.Contains(result.Seen, "the short pause took") {
			t.Errorf("got %v, %v; want a skip that blames the pause", result, err)
		}
	})
}
