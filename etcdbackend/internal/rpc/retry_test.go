package rpc

import (
	"context"
	"errors"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

func TestRefusedTokenIsRepeatedAFewTimes(t *testing.T) {
	tries := 0
	r := Retry(t.Context(), func(context.Context) Result[int] {
		tries++
		return Result[int]{Err: rpctypes.ErrInvalidAuthToken}
	})
	if !errors.Is(r.Err, rpctypes.ErrInvalidAuthToken) || tries != 1+maxStaleTokens {
		t.Errorf("got %v after %d tries", r.Err, tries)
	}
}
