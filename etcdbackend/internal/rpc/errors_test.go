package rpc

import (
	"errors"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

func TestDenialIsPermanent(t *testing.T) {
	for cause, want := range map[error]bool{
		rpctypes.ErrPermissionDenied: true,
		rpctypes.ErrUserEmpty:        true,
		rpctypes.ErrAuthFailed:       true,
		rpctypes.ErrInvalidAuthToken: false,
		rpctypes.ErrNoSpace:          false,
	} {
		if err := Explain(cause); !errors.Is(err, cause) || isPermanent(err) != want {
			t.Errorf("Explain = %v, want %v (permanent: %t)", err, cause, want)
		}
	}
}

// isPermanent reports whether err has the mark with which package job stops its retries.
func isPermanent(err error) bool {
	var refusal interface{ Permanent() bool }
	return errors.As(err, &refusal) && refusal.Permanent()
}
