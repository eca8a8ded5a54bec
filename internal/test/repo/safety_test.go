package repo_test

import (
	"go/doc/comment"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var (
	suiteCheck = regexp.MustCompile(`\bname:\s+"([a-z0-9-]+)",\s+clause:`)
	storeCheck = regexp.MustCompile(`(?m)^\t\{"([a-z0-9-]+)", (?:true|false), `)
	testFunc   = regexp.MustCompile(`(?m)^func (Test\w+)\(`)
	citation   = regexp.MustCompile(`(?s)Checks:\s(.*)\.$`)
)

// TestSafetyArguments checks the section "Why it is safe" of each backend. Every write must name its
// checks, and each of those must exist: in the conformance suite, in storetest, or as a test of that backend
// or an integration test.
func TestSafetyArguments(t *testing.T) {
	files, err := filepath.Glob("*backend/doc.go")
	if err != nil || len(files) == 0 {
		t.Fatalf("found no backends: %v", err)
	}
	checks := namesIn(t, "conformance/internal/checks", suiteCheck)
	storeChecks := namesIn(t, "conformance/storetest", storeCheck)
	integration := namesIn(t, "internal/test/integration", testFunc)
	for _, file := range files {
		tests := namesIn(t, filepath.Dir(file), testFunc)
		for _, name := range citedChecks(t, file) {
			inStore, isStoreCheck := strings.CutPrefix(name, "storetest/")
			exists := checks[name] || tests[name] || integration[name] || isStoreCheck && storeChecks[inStore]
			if !exists {
				t.Errorf("%s names the check %q, which does not exist", file, name)
			}
		}
	}
}

// citedChecks returns the checks that a file's safety section names.
func citedChecks(t *testing.T, file string) (names []string) {
	t.Helper()
	parsed, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.ParseComments)
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(parsed.Doc.Text(), "# Why it is safe\n\n")
	section, _, _ = strings.Cut(section, "\n# ")
	if !strings.HasPrefix(section, "It assumes") {
		t.Errorf(`%s: want a section "Why it is safe" that starts with "It assumes"`, file)
	}
	cite := func(block comment.Block) bool {
		text := new(comment.Printer).Comment(&comment.Doc{Content: []comment.Block{block}})
		m := citation.FindStringSubmatch(strings.TrimSpace(string(text)))
		if m != nil {
			names = append(names, strings.Fields(strings.ReplaceAll(m[1], ",", " "))...)
		}
		return m != nil
	}
	for _, block := range new(comment.Parser).Parse(section).Content {
		writes, isList := block.(*comment.List)
		if !isList {
			cite(block)
			continue
		}
		for i, write := range writes.Items {
			if !cite(write.Content[0]) {
				t.Errorf(`%s: write %d of a list does not end with "Checks: ..."`, file, i+1)
			}
		}
	}
	if len(names) == 0 {
		t.Errorf("%s names no check", file)
	}
	return names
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
