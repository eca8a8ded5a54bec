package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// suite is the test binary of package conformance/internal/mutation, with all mutants compiled in.
type suite struct {
	binary string

	mu     sync.Mutex // guards the checks' fields
	checks []*check
}

// check is one check of the conformance suite on one harness.
type check struct {
	name    string        // such as "http/late-extend"
	cost    time.Duration // CPU time
	reaches map[int]bool  // the mutants that would change what it executes
	kills   int
}

func buildEnv() []string {
	return append(os.Environ(), "CGO_ENABLED=0") // with cgo, the runtime detects no deadlock
}

// build compiles the suite in dir. It uses an overlay, and changes no source file.
func build(root, dir string, p *program) (*suite, error) {
	replace := make(map[string]string)
	for path, source := range p.files {
		replace[path] = filepath.Join(dir, filepath.Base(filepath.Dir(path))+"_"+filepath.Base(path)+".txt")
		if err := os.WriteFile(replace[path], source, 0o600); err != nil {
			return nil, err
		}
	}
	overlay := filepath.Join(dir, "overlay.json")
	if err := writeJSON(overlay, struct{ Replace map[string]string }{replace}); err != nil {
		return nil, err
	}
	s := &suite{binary: filepath.Join(dir, "suite.test")}
	cmd := exec.Command("go", "test", "-c", "-vet=off", "-ldflags=-s -w", "-overlay", overlay, "-o", s.binary,
		"./conformance/internal/mutation")
	cmd.Dir, cmd.Env = root, buildEnv()
	if output, err := cmd.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("compiling the mutants: %w\n%s", err, output)
	}
	return s, nil
}

func writeJSON[T any](path string, value T) error {
	data, err := json.MarshalIndent(value, "", "\t")
	if err != nil {
		return err
	}
	return os.WriteFile(path, data, 0o600)
}

// cpuLimit ends a process in which a mutant spins. Unlike a timeout, it does not depend on the load.
const cpuLimit = 3 * time.Second

// exec runs the binary with one mutant, or with none if id is 0.
func (s *suite) exec(id int, limit time.Duration, args ...string) (output string, cpu time.Duration, err error) {
	script := fmt.Sprintf(`ulimit -t %d && exec "$@"`, int(limit.Seconds()))
	cmd := exec.Command("sh", slices.Concat([]string{"-c", script, "sh", s.binary}, args)...)
	cmd.Env = append(os.Environ(), "LOCKER_MUTANT="+strconv.Itoa(id), "LOCKER_TEST_LONG=1", "CI=", "GOMAXPROCS=1", "GOGC=400")
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	if err = cmd.Run(); cmd.ProcessState != nil {
		cpu = cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
	}
	return out.String(), cpu, err
}

const (
	testName    = "TestSuite/"
	startMarker = "=== RUN   " + testName
)

var (
	reachedLine = regexp.MustCompile(`(?m)^reached mutant (\d+)$`)
	costLine    = regexp.MustCompile(`(?m)cost: (\S+)$`)
	failureLine = regexp.MustCompile(`\[(exclusion|fencing|liveness|hygiene)\].*|conformance: .*|(?m:^(panic|fatal error): .*)`)
)

// survey runs the checks of a harness without a mutant, and records which mutants each one reaches.
// Every check must pass. Checks make random choices, so survey may be called more than once.
func (s *suite) survey(harness string) error {
	output, _, err := s.exec(0, time.Minute, "-test.v", "-test.run", "^"+testName+"^"+harness+"$")
	if err != nil {
		return fmt.Errorf("the suite fails without a mutant: %w\n%s", err, reachedLine.ReplaceAllString(output, ""))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, part := range strings.Split(output, startMarker)[1:] {
		name, _, _ := strings.Cut(part, "\n")
		c := s.checkNamed(name)
		if cost := costLine.FindStringSubmatch(part); cost != nil {
			c.cost, _ = time.ParseDuration(cost[1])
		}
		if c.cost > cpuLimit/2 { // every mutant that it reaches could count as detected
			return fmt.Errorf("%s takes %v of CPU time without a mutant, too near the limit of %v", name, c.cost, cpuLimit)
		}
		for _, match := range reachedLine.FindAllStringSubmatch(part, -1) {
			id, _ := strconv.Atoi(match[1])
			c.reaches[id] = true
		}
	}
	return nil
}

// checkNamed returns a check, and adds it if it is new. The caller holds s.mu.
func (s *suite) checkNamed(name string) *check {
	if i := slices.IndexFunc(s.checks, func(c *check) bool { return c.name == name }); i >= 0 {
		return s.checks[i]
	}
	c := &check{name: name, reaches: make(map[int]bool)}
	s.checks = append(s.checks, c)
	return c
}

// plan returns the checks that reach a mutant. The one named first leads, followed by those that
// have killed the most for their cost.
func (s *suite) plan(m mutant, first string) []*check {
	s.mu.Lock()
	defer s.mu.Unlock()
	plan := slices.DeleteFunc(slices.Clone(s.checks), func(c *check) bool { return !c.reaches[m.id] })
	price := func(c *check) time.Duration {
		if c.name == first {
			return -1
		}
		return c.cost / time.Duration(1+4*c.kills)
	}
	slices.SortFunc(plan, func(a, b *check) int { return cmp.Compare(price(a), price(b)) })
	return plan
}

// outcome is what became of a mutant.
type outcome string

const (
	killed    outcome = "killed"    // a check failed twice in a row, or the process panicked twice
	hung      outcome = "hung"      // no check failed, but the mutant deadlocked or spun in some
	survived  outcome = "survived"  // every check that reaches it passed
	unreached outcome = "unreached" // it changes nothing that a check executes
)

// result is an outcome with its evidence.
type result struct {
	Outcome outcome
	Check   string `json:",omitempty"`
	Seen    string `json:",omitempty"`
}

func (r result) detected() bool { return r.Outcome == killed || r.Outcome == hung }

// maxHangs is how many checks may hang before the search for one that fails ends.
const maxHangs = 2

// test runs the checks that reach a mutant until one kills it.
func (s *suite) test(m mutant, first string) (result, error) {
	plan := s.plan(m, first)
	if len(plan) == 0 {
		return result{Outcome: unreached}, nil
	}
	verdict := result{Outcome: survived}
	for hangs := 0; len(plan) > 0 && hangs < maxHangs; {
		batch := firstBatch(plan)
		r, last, err := s.run(m, batch)
		if err == nil && r.detected() { // a random choice or an earlier check may have caused it
			r, _, err = s.run(m, batch[last:last+1])
		}
		switch {
		case err != nil:
			return result{}, err
		case r.Outcome == killed:
			s.mu.Lock()
			defer s.mu.Unlock()
			batch[last].kills++
			return r, nil
		case r.Outcome == hung:
			verdict = r
			hangs++
		}
		plan = plan[last+1:]
	}
	return verdict, nil
}

// firstBatch returns as many checks as one process can run well within cpuLimit.
func firstBatch(plan []*check) []*check {
	var total time.Duration
	for i, c := range plan {
		if total += c.cost; i > 0 && total > cpuLimit/8 {
			return plan[:i]
		}
	}
	return plan
}

// run runs checks in one process until one fails, and returns the index of the last that started.
func (s *suite) run(m mutant, batch []*check) (_ result, last int, _ error) {
	var names []string
	for _, c := range batch {
		names = append(names, c.name)
	}
	output, cpu, err := s.exec(m.id, cpuLimit, "-test.v", "-test.failfast", "-test.run", "^"+testName,
		"-checks", strings.Join(names, ","))
	if err == nil {
		return result{Outcome: survived}, len(batch) - 1, nil
	}
	parts := strings.Split(output, startMarker)[1:]
	if len(parts) == 0 {
		return result{}, 0, fmt.Errorf("%s: no check started: %w\n%s", m.name, err, output)
	}
	last = len(parts) - 1
	r := result{Outcome: killed, Check: names[last], Seen: failureLine.FindString(parts[last])}
	switch {
	case strings.Contains(r.Seen, "deadlock"):
		r.Outcome = hung
	case r.Seen != "":
	case cpu > cpuLimit/2: // the kernel samples the time that it limits, so it may stop the process early
		r.Outcome, r.Seen = hung, "reached the CPU limit"
	default:
		return result{}, 0, errors.Join(fmt.Errorf("%s: unexplained failure\n%s", m.name, parts[last]), err)
	}
	return r, last, nil
}
