package kubebackend_test

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"testing"

	"github.com/locker/locker"
)

// Programs could register the scheme before this package existed. A registration cannot be undone,
// so the test runs in a process of its own.
func TestProgramsSchemeWins(t *testing.T) {
	const child = "LOCKER_TEST_REGISTER"
	if os.Getenv(child) == "" {
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
		cmd.Env = append(os.Environ(), child+"=1", "KUBERNETES_SERVICE_HOST=")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("%v\n%s", err, out)
		}
		return
	}
	errProgram := errors.New("the program's backend")
	locker.Register("kubernetes", func(context.Context, locker.Config) (locker.Locker, error) { return nil, errProgram })
	for _, rawURL := range []string{"kubernetes://jobs", "kubernetes:jobs"} {
		if _, err := locker.Open(t.Context(), rawURL); !errors.Is(err, errProgram) {
			t.Errorf("Open(%q) = %v, want the error of the program's backend", rawURL, err)
		}
	}
}
