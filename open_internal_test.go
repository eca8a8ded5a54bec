package locker

import (
	"context"
	"errors"
	"testing"

	"github.com/locker/locker/internal/builtin"
)

// A scheme that this module adds later must not break a program that already registers it.
func TestProgramsSchemeWins(t *testing.T) {
	const scheme = "mysql"
	errProgram := errors.New("the program's backend")
	program := func(_ context.Context, cfg Config) (Locker, error) {
		if cfg.URL.Opaque != "locks" {
			t.Errorf("the program's backend got the URL %v", cfg.URL)
		}
		return nil, errProgram
	}
	module := func(context.Context, Config) (Locker, error) { return nil, errors.New("the module's backend") }
	builtin.Openers.Store(scheme, module)
	defer builtin.Openers.Delete(scheme)
	Register(scheme, program)
	defer delete(openers.byScheme, scheme)
	if _, err := Open(t.Context(), scheme+":locks"); !errors.Is(err, errProgram) {
		t.Errorf("Open returned %v, want the error of the program's backend", err)
	}
}
