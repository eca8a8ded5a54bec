package s3backend_test

import (
	"errors"
	"net/http"
	"testing"

	"github.com/aws/aws-sdk-go-v2/service/s3"

	"github.com/locker/locker"
)

func TestDeniedWriteIsPermanent(t *testing.T) {
	t.Parallel()
	for code, permanent := range map[string]bool{"AccessDenied": true, "UnheardOf": false} {
		m := startMock(t)
		b := openWith(t, ownClient(m, func(*s3.Options) {}))
		m.setIntercept(reject(http.StatusForbidden, code, isWrite))
		_, err := b.ClaimRecord(t.Context(), "k", 1)
		if err == nil || errors.Is(err, locker.ErrUnavailable) || isPermanent(err) != permanent {
			t.Errorf("ClaimRecord = %v, want a refusal (permanent: %t)", err, permanent)
		}
	}
}

// isPermanent reports whether err has the mark with which package job stops its retries.
func isPermanent(err error) bool {
	var refusal interface{ Permanent() bool }
	return errors.As(err, &refusal) && refusal.Permanent()
}
