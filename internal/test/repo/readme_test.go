package repo_test

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// TestSnippets checks that the Go code of the manual and the package comment is copied from examples that compile and run.
func TestSnippets(t *testing.T) {
	indent := regexp.MustCompile(`(?m)^\t+`)
	examples := indent.ReplaceAllString(readFiles(t, "example*_test.go", "*/example*_test.go", "examples/*/main.go", "examples/recipes/*.go"), "")

	for _, page := range []string{"doc.go", "README.md", "docs/guide.md", "docs/services.md", "docs/jobs.md", "docs/migrating.md"} {
		blocks := goBlocks(t, page)
		if len(blocks) == 0 {
			t.Errorf("%s: found no Go code", page)
		}
		for _, block := range blocks {
			if !strings.Contains(examples, indent.ReplaceAllString(block, "")) {
				t.Errorf("%s: this code is in no example:%s", page, block)
			}
		}
	}
}

// goBlocks returns the code in a page or a package comment. Each block starts with a newline.
func goBlocks(t *testing.T, file string) []string {
	t.Helper()
	text := readFiles(t, file)
	if filepath.Ext(file) == ".md" {
		return captures(regexp.MustCompile("(?s)```go(\n.*?)```"), text)
	}
	markersAndImports := regexp.MustCompile(`(?m)^//(\timport .*)?`) // an example's imports are elsewhere
	indented := regexp.MustCompile(`(\n\t.*(?:\n+\t.*)*\n)`)
	return captures(indented, markersAndImports.ReplaceAllString(text, ""))
}

func TestIndexListsEveryPage(t *testing.T) {
	index := readFiles(t, "docs/README.md")
	for _, page := range append(globFiles(t, "docs/*.md"), globFiles(t, "docs/internals/*.md")...) {
		if name := strings.TrimPrefix(filepath.ToSlash(page), "docs/"); name != "README.md" && !strings.Contains(index, "("+name+")") {
			t.Errorf("docs/README.md does not link to %s", name)
		}
	}
}

// TestManualIsShort keeps the users' pages readable in about an hour. Words are counted as by wc.
func TestManualIsShort(t *testing.T) {
	const maxWords, maxBold = 17_000, 60
	forOthers := []string{"architecture.md", "command.md", "conformance.md", "formats.md", "writing-a-backend.md"}
	pages := slices.DeleteFunc(globFiles(t, "docs/*.md"), func(page string) bool { return slices.Contains(forOthers, filepath.Base(page)) })
	text := readFiles(t, append(pages, "README.md")...)
	if words := len(strings.Fields(text)); words > maxWords {
		t.Errorf("the manual has %d words, want at most %d: move a function's rules to its documentation", words, maxWords)
	}
	if bold := strings.Count(text, "**") / 2; bold > maxBold {
		t.Errorf("the manual has %d bold passages, want at most %d", bold, maxBold)
	}
}

// TestGuarantees checks that the conformance checks named in docs/guarantees.md exist.
func TestGuarantees(t *testing.T) {
	_, section, _ := strings.Cut(readFiles(t, "docs/guarantees.md"), "## How this is tested")
	names := regexp.MustCompile("`([a-z-]+)`").FindAllStringSubmatch(section, -1)
	if len(names) == 0 {
		t.Fatal("found no names of checks")
	}
	suite := readFiles(t, "conformance/internal/checks/*.go")
	for _, name := range names {
		if !strings.Contains(suite, `"`+name[1]+`"`) {
			t.Errorf("the suite has no check %q", name[1])
		}
	}
}

// readFiles concatenates the files that match the patterns.
func readFiles(t *testing.T, patterns ...string) string {
	t.Helper()
	var all strings.Builder
	for _, pattern := range patterns {
		for _, file := range globFiles(t, pattern) {
			text, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			all.Write(text)
		}
	}
	return all.String()
}

func globFiles(t *testing.T, pattern string) []string {
	t.Helper()
	files, err := filepath.Glob(pattern)
	if len(files) == 0 {
		t.Fatalf("no file matches %s (error: %v)", pattern, err)
	}
	return files
}
