package locker

import (
	"context"
	"errors"
	"testing"
)

// A scheme that this module adds later must not break a program that already registers it.
func TestProgramsSchemeWins(t *testing.T) {
	const scheme = "mysql"
	errProgram := errors.New("the program's backend")
	program := func(_ context.Context, cfg Config) (Locker, error) { //nolint:unparam // the signature that Register takes
		if cfg.URL.Opaque != "locks" {
			t.Errorf("the program's backend got the URL %v", cfg.URL)
		}
		return nil, errProgram
	}
	builtin := openers.byScheme["mem"].open // the external tests import membackend
	for name, order := range map[string][]func(context.Context, Config) (Locker, error){
		"program first": {program, builtin},
		"module first":  {builtin, program},
	} {
		t.Run(name, func(t *testing.T) {
			defer delete(openers.byScheme, scheme)
			for _, open := range order {
				Register(scheme, open)
			}
			if _, err := Open(t.Context(), scheme+":locks"); !errors.Is(err, errProgram) {
				t.Errorf("Open returned %v, want the error of the program's backend", err)
			}
			defer func() {
				if recover() == nil {
					t.Error("the program registered the scheme twice")
				}
			}()
			Register(scheme, program)
		})
	}
}
