package servertest_test

import (
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/locker/locker/internal/test/servertest"
)

func TestEachTestRunsInOneTier(t *testing.T) {
	if os.Getenv("PLAY_TIERS") != "" {
		playTiers(t)
		return
	}
	run := func(pattern string, env ...string) (ran []string) {
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.v", "-test.run="+pattern)
		cmd.Env = slices.Concat(os.Environ(), env, []string{"PLAY_TIERS=1"})
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		for _, match := range regexp.MustCompile(`ran (\w+)`).FindAllStringSubmatch(string(out), -1) {
			ran = append(ran, match[1])
		}
		return ran
	}
	list := filepath.Join(t.TempDir(), "deferred")
	standard := run("^"+t.Name()+"$", "LOCKER_TEST_LONG=", "LOCKER_TEST_DEFERRED="+list)
	patterns, err := os.ReadFile(list)
	servertest.Must(t, err)
	long := run(strings.Join(strings.Fields(string(patterns)), "|"), "LOCKER_TEST_LONG=deferred")
	wantLong := []string{"long", "slowCheck", "quickCheck", "slowCheck"}
	if !slices.Equal(standard, []string{"standard", "quickCheck"}) || !slices.Equal(long, wantLong) {
		t.Errorf("the standard tier ran %q, and the long tier %q", standard, long)
	}
}

func playTiers(t *testing.T) {
	servertest.Must(t, flag.Set("test.run", "")) // or the suite would count as named
	t.Run("standard", func(t *testing.T) { t.Log("ran standard") })
	t.Run("long (a|b)", func(t *testing.T) {
		servertest.Long(t)
		t.Log("ran long")
	})
	playSuite := func(t *testing.T) {
		suite := servertest.Short(t, "quick")
		for _, check := range []string{"quickCheck", "slowCheck"} {
			suite.Run(check, func(t servertest.Rows) { t.Log("ran " + check) })
		}
	}
	t.Run("suite", playSuite)
	t.Run("long suite", func(t *testing.T) {
		servertest.Long(t)
		playSuite(t)
	})
}
