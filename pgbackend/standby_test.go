package pgbackend_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/locker/locker"
)

// The first statement of a session reaches a standby. Only a pooler can have sent it there by chance.
func TestStandbyBehindPoolerNamesLoadBalancing(t *testing.T) {
	t.Parallel()
	for pid, pooled := range map[string]bool{"SELECT 1,": true, "SELECT pg_backend_pid(),": false} {
		standby := dialTapped(func(_ *tapped, p []byte) ([]byte, error) {
			p = rewritten(p, "SELECT pg_backend_pid(),", pid)
			return rewritten(p, "pg_is_in_recovery(),", "true,"), nil
		})
		_, err := locker.OpenLocker(t.Context(), shared(t), locker.Config{Dial: standby})
		wantError(t, err, "the server is a standby")
		if !errors.Is(err, locker.ErrUnavailable) || strings.Contains(err.Error(), "load_balance_mode=off") != pooled {
			t.Errorf("Open = %v, want an outage (that names load balancing: %t)", err, pooled)
		}
	}
}
