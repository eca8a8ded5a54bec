// Command mutate measures which bugs the conformance suite misses. It makes small changes to three
// backends, runs the suite against each, and exits with status 1 if a mutant survives that
// survivors.txt does not list. docs/conformance.md describes the method.
//
// Usage, from the directory tools:
//
//	go run ./mutate [-run REGEXP] [-resume] [-parallel N]
//
// It writes each mutant's result, with the check that killed it, to .cache/mutate/results.json.
package main

import (
	"encoding/json"
	"errors"
	"flag"
	"io/fs"
	"log"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"
)

// target is a package to mutate.
type target struct {
	dir       string
	files     []string
	harnesses []string // of package conformance/internal/mutation
}

// targets leave out URLs and test hooks. In casbackend they are the files that acquire, extend and
// release, without the helpers that those share with the rest of the package.
var targets = []target{{
	dir:       "membackend",
	files:     []string{"acquire.go", "admin.go", "backend.go", "extend.go", "record.go", "release.go", "store.go", "transfer.go"},
	harnesses: []string{"mem"},
}, {
	dir:       "examples/httplock",
	files:     []string{"httplock.go", "server.go"},
	harnesses: []string{"http"},
}, {
	dir:       "casbackend",
	files:     []string{"acquire.go", "extend.go", "granter.go", "release.go", "store.go"},
	harnesses: []string{"cas", "cas-prune", "cas-grant"},
}}

// surveys is how often the suite must pass without a mutant.
const surveys = 3

var (
	only     = flag.String("run", "", "test only the mutants whose names match this regular expression")
	resume   = flag.Bool("resume", false, "skip the mutants that an earlier run has detected")
	parallel = flag.Int("parallel", runtime.NumCPU(), "how many mutants to test at once")
)

func main() {
	log.SetFlags(0)
	log.SetPrefix("mutate: ")
	flag.Parse()
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	selected, err := regexp.Compile(*only)
	if err != nil {
		return err
	}
	root, err := filepath.Abs("..")
	if err != nil {
		return err
	}
	accepted, err := readAccepted("mutate/survivors.txt")
	if err != nil {
		return err
	}
	dir := filepath.Join(root, ".cache", "mutate")
	if err := os.MkdirAll(dir, 0o750); err != nil {
		return err
	}

	p := &program{files: make(map[string][]byte)}
	for _, t := range targets {
		if err := p.instrument(root, t); err != nil {
			return err
		}
	}
	mutants := slices.DeleteFunc(slices.Clone(p.mutants), func(m mutant) bool { return !selected.MatchString(m.name) })
	if len(mutants) == 0 {
		return errors.New("no mutant matches -run")
	}
	s, err := build(root, dir, p)
	if err != nil {
		return err
	}
	if err := surveyAll(s, mutants); err != nil {
		return err
	}
	results, err := testAll(s, mutants, filepath.Join(dir, "results.json"))
	if err != nil {
		return err
	}
	reportObsolete(os.Stdout, p.mutants, accepted)
	if report(os.Stdout, mutants, results, accepted) > 0 {
		return errors.New("sharpen a check for each new survivor, or add it to tools/mutate/survivors.txt")
	}
	return nil
}

// surveyAll surveys the harnesses that the mutants need.
func surveyAll(s *suite, mutants []mutant) error {
	var group errgroup.Group
	group.SetLimit(max(1, *parallel))
	for _, t := range targets {
		if !slices.ContainsFunc(mutants, func(m mutant) bool { return m.pkg == filepath.Base(t.dir) }) {
			continue
		}
		for _, harness := range slices.Repeat(t.harnesses, surveys) {
			group.Go(func() error { return s.survey(harness) })
		}
	}
	return group.Wait()
}

// testAll returns the results by mutant name. It saves them after each mutant, so that a run can be
// resumed, and the next one can start with the check that killed it.
func testAll(s *suite, mutants []mutant, path string) (map[string]result, error) {
	results := make(map[string]result)
	data, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(data, &results)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}

	log.Printf("testing %d mutants", len(mutants))
	var mu sync.Mutex // guards results
	var group errgroup.Group
	group.SetLimit(max(1, *parallel))
	for _, m := range mutants {
		mu.Lock()
		earlier := results[m.name]
		mu.Unlock()
		if *resume && earlier.detected() {
			continue
		}
		group.Go(func() error {
			r, err := s.test(m, earlier.Check)
			if err != nil {
				return err
			}
			mu.Lock()
			defer mu.Unlock()
			results[m.name] = r
			return writeJSON(path, results)
		})
	}
	return results, group.Wait()
}
