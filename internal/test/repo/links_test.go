package repo_test

import (
	"bytes"
	"fmt"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

// These patterns cover the Markdown that this repository uses. A parser would add a requirement
// to go.mod, and so to every user's module graph.
var (
	fencedCode   = regexp.MustCompile("(?ms)^ *```.*?^ *```")
	inlineCode   = regexp.MustCompile("`[^`]*`")
	markdownLink = regexp.MustCompile(`(?m)(?:\]\(|^\[[^\]\n]+\]: +)([^)\s]+)`)
	headingLine  = regexp.MustCompile(`(?m)^#+ +(.*)$`)
	notInAnchor  = regexp.MustCompile(`[^\pL\pN _-]`)

	repositoryURL = regexp.MustCompile(`https://` + regexp.QuoteMeta(self) + `/(?:blob|tree)/main/([\w./#-]*\w)`)
	docsPath      = regexp.MustCompile(`(?:^|[\s(])(docs/[\w/-]+\.md(?:#[\w-]+)?)`)
)

// TestLinks checks the links into this repository from Markdown files and Go comments.
func TestLinks(t *testing.T) {
	for _, link := range brokenLinks(t, os.DirFS(".")) {
		t.Error("broken link in", link)
	}
}

func TestLinksFindsBrokenOnes(t *testing.T) {
	const url = "https://" + self + "/blob/main/"
	got := brokenLinks(t, fstest.MapFS{
		"docs/a.md": {Data: []byte("# Try `Do`, once\n# Try `Do`, once\n```sh\n# comment [x](fenced.md)\n```\n" +
			"[ok](#try-do-once-1) [ok](../p.go) [ok](https://example.com/x) `As[T](code)`\n" +
			"[bad](#comment) ![bad](gone.svg) [bad](" + url + "gone.go)\n\n[bad]: b.md\n")},
		"p.go": {Data: []byte("// See docs/a.md#try-do-once, docs/c.md and " + url + "docs/a.md#gone.\npackage p\n")},
	})
	want := []string{
		"docs/a.md: gone.go", "docs/a.md: docs/a.md#comment", "docs/a.md: docs/gone.svg", "docs/a.md: docs/b.md",
		"p.go: docs/a.md#gone", "p.go: docs/c.md",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q\nwant %q", got, want)
	}
}

// brokenLinks returns "file: target" for each link whose file or anchor does not exist.
func brokenLinks(t *testing.T, repo fs.FS) (broken []string) {
	t.Helper()
	err := fs.WalkDir(repo, ".", func(file string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if hidden := file != "." && strings.HasPrefix(entry.Name(), "."); entry.IsDir() && (hidden || file == "bin") {
			return fs.SkipDir
		}
		targets, err := linkTargets(repo, file)
		for _, target := range targets {
			if !targetExists(repo, target) {
				broken = append(broken, file+": "+target)
			}
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return broken
}

// linkTargets returns the links in a file, relative to the repository's root.
func linkTargets(repo fs.FS, file string) ([]string, error) {
	ext := path.Ext(file)
	if ext != ".md" && ext != ".go" {
		return nil, nil
	}
	text, err := fs.ReadFile(repo, file)
	if err != nil {
		return nil, err
	}
	if ext == ".go" {
		return commentTargets(file, text)
	}
	return markdownTargets(file, string(text)), nil
}

func markdownTargets(file, text string) []string {
	targets := captures(repositoryURL, text)
	prose := inlineCode.ReplaceAllString(fencedCode.ReplaceAllString(text, ""), "")
	for _, link := range captures(markdownLink, prose) {
		switch {
		case strings.HasPrefix(link, "#"):
			targets = append(targets, file+link)
		case !strings.Contains(link, ":"):
			targets = append(targets, path.Join(path.Dir(file), link))
		}
	}
	return targets
}

func commentTargets(file string, source []byte) (targets []string, err error) {
	if !bytes.Contains(source, []byte("docs/")) && !repositoryURL.Match(source) {
		return nil, nil // parsing every file takes seconds under the race detector
	}
	parsed, err := parser.ParseFile(token.NewFileSet(), file, source, parser.ParseComments|parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	for _, comment := range parsed.Comments {
		targets = slices.Concat(targets, captures(repositoryURL, comment.Text()), captures(docsPath, comment.Text()))
	}
	return targets, nil
}

func targetExists(repo fs.FS, target string) bool {
	file, anchor, _ := strings.Cut(target, "#")
	if anchor == "" {
		_, err := fs.Stat(repo, file)
		return err == nil
	}
	text, err := fs.ReadFile(repo, file)
	return err == nil && slices.Contains(headingAnchors(string(text)), anchor)
}

// headingAnchors returns the anchors that GitHub gives to a page's headings.
func headingAnchors(text string) (anchors []string) {
	for _, heading := range captures(headingLine, fencedCode.ReplaceAllString(text, "")) {
		base := strings.ReplaceAll(notInAnchor.ReplaceAllString(strings.ToLower(heading), ""), " ", "-")
		anchor := base
		for n := 1; slices.Contains(anchors, anchor); n++ {
			anchor = fmt.Sprintf("%s-%d", base, n)
		}
		anchors = append(anchors, anchor)
	}
	return anchors
}

// captures returns the first group of every match.
func captures(pattern *regexp.Regexp, text string) (groups []string) {
	for _, match := range pattern.FindAllStringSubmatch(text, -1) {
		groups = append(groups, match[1])
	}
	return groups
}
