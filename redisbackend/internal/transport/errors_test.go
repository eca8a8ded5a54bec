package transport

import (
	"errors"
	"strings"
	"testing"
)

func TestUnknownCommandIsPermanent(t *testing.T) {
	err := Explain(errors.New("ERR unknown command 'evalsha', with args beginning with: 's3cret'"))
	var refusal interface{ Permanent() bool }
	if !errors.As(err, &refusal) || !refusal.Permanent() || strings.Contains(err.Error(), "s3cret") {
		t.Errorf("Explain = %v, want a permanent error without the arguments", err)
	}
}
