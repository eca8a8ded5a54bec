package kubebackend_test

import (
	"errors"
	"net/http"
	"testing"

	"github.com/locker/locker"
)

func TestDeniedWriteIsPermanent(t *testing.T) {
	for message, want := range map[string]bool{`User "app" cannot update resource "leases"`: true, "exceeded quota": false} {
		b, p := openInProcess(t)
		p.inject(func(w http.ResponseWriter, r *http.Request) bool {
			if r.Method != http.MethodGet {
				writeStatus(w, http.StatusForbidden, message)
			}
			return r.Method != http.MethodGet
		})
		_, err := b.ClaimRecord(t.Context(), "k", 1)
		if err == nil || errors.Is(err, locker.ErrUnavailable) || isPermanent(err) != want {
			t.Errorf("ClaimRecord = %v, want a refusal (permanent: %t)", err, want)
		}
	}
}

// isPermanent reports whether err has the mark with which package job stops its retries.
func isPermanent(err error) bool {
	var refusal interface{ Permanent() bool }
	return errors.As(err, &refusal) && refusal.Permanent()
}
