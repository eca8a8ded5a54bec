package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/locker/locker/internal/test/safety"
)

// tree is the repository under an overlay. It compiles each package and runs each test only once.
type tree struct {
	dir     string // temporary, for the overlay and the test binaries
	results map[safety.Test]result
}

// newTree returns a tree in which the given files have other texts. The caller removes its dir.
func newTree(sources map[string]string) (*tree, error) {
	dir, err := os.MkdirTemp("", "locker-mutant-")
	if err != nil {
		return nil, err
	}
	t := &tree{dir: dir, results: make(map[safety.Test]result)}
	replace := make(map[string]string)
	for file, source := range sources {
		path, err := filepath.Abs(file)
		if err != nil {
			return nil, err
		}
		replace[path] = t.temp(file)
		if err := os.WriteFile(replace[path], []byte(source), 0o600); err != nil {
			return nil, err
		}
	}
	overlay, err := json.Marshal(struct{ Replace map[string]string }{replace})
	if err != nil {
		return nil, err
	}
	return t, os.WriteFile(t.temp("overlay.json"), overlay, 0o600)
}

// temp returns the path of a temporary file. The name may have slashes.
func (t *tree) temp(name string) string {
	return filepath.Join(t.dir, strings.ReplaceAll(name, "/", "_"))
}

func (t *tree) result(test safety.Test) result {
	key := safety.Test{Dir: test.Dir, Name: test.Name} // one run serves every text
	if _, known := t.results[key]; !known {
		t.results[key] = t.run(test)
	}
	return t.results[key].expecting(test.Failure)
}

// unoptimized halves the time to compile a mutant, which is most of a run.
const unoptimized = "-gcflags=github.com/locker/locker/...=-N -l -dwarf=false"

func (t *tree) run(test safety.Test) result {
	binary := t.temp(test.Dir + ".test")
	if _, err := os.Stat(binary); err != nil {
		output, ok := t.execute(test.Dir, "go", "test", "-c", "-vet=off", unoptimized, "-ldflags=-s -w", "-o", binary)
		if !ok {
			return result{outcome: notCompiled, output: output}
		}
	}
	pattern := "^" + strings.ReplaceAll(regexp.QuoteMeta(test.Name), "/", "$/^") + "$"
	output, ok := t.execute(test.Dir, binary, "-test.v", "-test.timeout=3m", "-test.run", pattern)
	return result{outcome: outcomeOf(test.Name, output, ok), output: output}
}

// execute runs a program with the long tier's environment, and reports whether it has succeeded.
// The overlay is in GOFLAGS, so that it also applies to a program that a test builds.
func (t *tree) execute(dir, program string, args ...string) (output string, ok bool) {
	cmd := exec.CommandContext(context.Background(), program, args...)
	cmd.Dir = dir
	flags := os.Getenv("GOFLAGS") + " -overlay=" + t.temp("overlay.json")
	cmd.Env = append(cmd.Environ(), "CI=true", "LOCKER_TEST_LONG=1", "GOFLAGS="+flags)
	out, err := cmd.CombinedOutput()
	if err != nil {
		return fmt.Sprintf("%s%v", out, err), false
	}
	return string(out), true
}
