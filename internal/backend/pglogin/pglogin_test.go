package pglogin

import (
	"context"
	"errors"
	"fmt"
	"io"
	"testing"
)

type reply struct{ code, text string }

func (r reply) Error() string    { return r.text }
func (r reply) SQLState() string { return r.code }

func TestRefused(t *testing.T) {
	password := reply{"28P01", "password authentication failed"}
	starting := reply{"57P03", "the database system is starting up"}
	for _, c := range []struct {
		err  error
		want bool
	}{
		{fmt.Errorf("connect: %w", password), true},
		{errors.Join(starting, password), true},
		{reply{"53300", "sorry, too many clients already"}, true},
		{reply{"08P01", "SASL authentication failed"}, true},
		{reply{"08P01", "no more connections allowed (max_client_conn)"}, true},
		{reply{"08P01", "pgbouncer cannot connect to server"}, false},
		{reply{"3D000", "the database does not exist"}, false},
		{errors.Join(starting, io.EOF), false},
		{context.DeadlineExceeded, false},
		{nil, false},
	} {
		if got := Refused(c.err); got != c.want {
			t.Errorf("Refused(%v) = %v, want %v", c.err, got, c.want)
		}
	}
}
