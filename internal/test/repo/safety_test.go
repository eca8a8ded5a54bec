package repo_test

import (
	"go/doc/comment"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/locker/locker/internal/test/safety"
)

var (
	suiteCheck = regexp.MustCompile(`\bname:\s+"([a-z0-9-]+)",\s+clause:`)
	storeCheck = regexp.MustCompile(`(?m)^\t\{"([a-z0-9-]+)", (?:true|false), `)
	testFunc   = regexp.MustCompile(`(?m)^func (Test\w+)\(`)
	citation   = regexp.MustCompile(`(?s)Checks:\s(.*)\.$`)
)

// TestSafetyArguments checks each section "Why it is safe" against its table in
// internal/test/safety. Every write must cite exactly the tests of its mutants.
func TestSafetyArguments(t *testing.T) {
	files := argumentFiles(t)
	writes := make(map[string][]*citingWrite) // by file
	for _, file := range files {
		writes[file] = citingWrites(t, file)
	}
	for _, m := range loadMutants(t) {
		matches := 0
		for _, w := range writes[m.Argument()] {
			if strings.HasPrefix(w.text, m.Write) {
				w.tests = append(w.tests, m.Tests...)
				matches++
			}
		}
		if matches != 1 {
			t.Errorf("%v: %d writes with checks start with %q, want 1", m, matches, m.Write)
		}
	}
	for _, file := range files {
		for _, w := range writes[file] {
			w.compare(t, file)
		}
	}
}

// TestSafetyMutants checks that every mutant still applies, and that its tests exist.
func TestSafetyMutants(t *testing.T) {
	tests := make(map[string]map[string]bool) // by directory
	for _, m := range loadMutants(t) {
		if _, err := m.Sources(); err != nil {
			t.Errorf("%v: %v", m, err)
		}
		for _, test := range m.Tests {
			if tests[test.Dir] == nil {
				tests[test.Dir] = namesIn(t, test.Dir, testFunc)
			}
			if function, _, _ := strings.Cut(test.Name, "/"); !tests[test.Dir][function] {
				t.Errorf("%v: %s has no %s", m, test.Dir, function)
			}
		}
	}
}

// TestCitedChecksExist checks the citations of the conformance suite and of storetest.
func TestCitedChecksExist(t *testing.T) {
	checks := namesIn(t, "conformance/internal/checks", suiteCheck)
	for name := range namesIn(t, "conformance/storetest", storeCheck) {
		checks["storetest/"+name] = true
	}
	for _, file := range argumentFiles(t) {
		for _, w := range citingWrites(t, file) {
			for _, name := range w.cited {
				if !strings.HasPrefix(name, "Test") && !checks[name] {
					t.Errorf("%s names the check %q, which does not exist", file, name)
				}
			}
		}
	}
}

// TestPackageCommentsAreForUsers keeps the arguments out of the backends' documentation.
func TestPackageCommentsAreForUsers(t *testing.T) {
	testName := regexp.MustCompile(`\bTest[A-Z]\w+|Checks:`)
	for _, file := range globFiles(t, "*backend/doc.go") {
		text := readFiles(t, file)
		if name := testName.FindString(text); name != "" {
			t.Errorf("%s has %q, which belongs in safety.go", file, name)
		}
		if !strings.Contains(text, "# Assumptions") || !strings.Contains(text, filepath.Dir(file)+"/safety.go") {
			t.Errorf("%s lacks its assumptions, or a link to safety.go", file)
		}
	}
}

func argumentFiles(t *testing.T) []string {
	t.Helper()
	var files []string
	for _, dir := range globFiles(t, "*backend") {
		files = append(files, filepath.Join(dir, "safety.go"))
	}
	for _, m := range loadMutants(t) {
		files = append(files, m.Argument())
	}
	slices.Sort(files)
	return slices.Compact(files)
}

func loadMutants(t *testing.T) []safety.Mutant {
	t.Helper()
	mutants, err := safety.Load()
	if err != nil {
		t.Fatal(err)
	}
	return mutants
}

// citingWrite is an item or a paragraph that ends with "Checks: ...".
type citingWrite struct {
	text  string // on one line
	cited []string
	tests []safety.Test // of its mutants
}

// compare reports the citations without a mutant, and the mutants' tests without a citation.
func (w *citingWrite) compare(t *testing.T, file string) {
	t.Helper()
	for _, name := range w.cited {
		if !slices.ContainsFunc(w.tests, func(test safety.Test) bool { return cites(name, test) }) {
			t.Errorf("%s: %.40q cites %s, which is the test of none of its mutants", file, w.text, name)
		}
	}
	for _, test := range w.tests {
		if !slices.ContainsFunc(w.cited, func(name string) bool { return cites(name, test) }) {
			t.Errorf("%s: %.40q does not cite %s, which is the test of one of its mutants", file, w.text, test.Name)
		}
	}
}

// cites reports whether name is the test's function or its check.
func cites(name string, test safety.Test) bool {
	function, _, _ := strings.Cut(test.Name, "/")
	return name == function || path.Base(name) == path.Base(test.Name)
}

// citingWrites returns the parts of a file's safety section that cite checks. Every item of a list must.
func citingWrites(t *testing.T, file string) (writes []*citingWrite) {
	t.Helper()
	parsed, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.ParseComments)
	if err != nil {
		t.Fatal(err)
	}
	var section string
	for _, group := range parsed.Comments {
		if _, rest, found := strings.Cut(group.Text(), "# Why it is safe\n\n"); found {
			section = rest
		}
	}
	section, _, _ = strings.Cut(section, "\n# ")
	if !strings.HasPrefix(section, "It assumes") {
		t.Errorf(`%s: want a section "Why it is safe" that starts with "It assumes"`, file)
	}
	cite := func(block comment.Block) bool {
		lines := new(comment.Printer).Comment(&comment.Doc{Content: []comment.Block{block}})
		text := strings.Join(strings.Fields(string(lines)), " ")
		m := citation.FindStringSubmatch(text)
		if m != nil {
			writes = append(writes, &citingWrite{text: text, cited: strings.Split(m[1], ", ")})
		}
		return m != nil
	}
	for _, block := range new(comment.Parser).Parse(section).Content {
		list, isList := block.(*comment.List)
		if !isList {
			cite(block)
			continue
		}
		for i, write := range list.Items {
			if !cite(write.Content[0]) {
				t.Errorf(`%s: write %d of a list does not end with "Checks: ..."`, file, i+1)
			}
		}
	}
	if len(writes) == 0 {
		t.Errorf("%s names no check", file)
	}
	return writes
}

// namesIn returns what the pattern's group matches in the Go files of a directory tree.
func namesIn(t *testing.T, dir string, pattern *regexp.Regexp) map[string]bool {
	t.Helper()
	names := make(map[string]bool)
	err := filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(path) != ".go" {
			return err
		}
		text, err := os.ReadFile(path)
		for _, m := range pattern.FindAllSubmatch(text, -1) {
			names[string(m[1])] = true
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return names
}
