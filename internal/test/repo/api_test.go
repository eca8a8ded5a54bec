package repo_test

import (
	"flag"
	"go/ast"
	"go/doc"
	"go/format"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/locker/locker/internal/test/servertest"
)

var update = flag.Bool("update", false, "write the golden files instead of comparing with them")

// TestAPI makes every change of the public API a change of a golden file, which a reviewer sees.
func TestAPI(t *testing.T) {
	golden(t, "internal/test/repo/testdata/api.golden", "make update", declarations(t, "."))
}

func TestOnlyDeclarationsCountAsAPI(t *testing.T) {
	api := func(source string) string {
		dir := t.TempDir()
		servertest.Must(t, os.WriteFile(filepath.Join(dir, "p.go"), []byte("package p\n"+source), 0o600))
		return declarations(t, dir)
	}
	const typ, method, fn = "type T struct {\nA int\nLong bool\n}\n", "func (T) M() {}\n", "func New() T { return T{} }\n"
	want := api(typ + method + fn)
	for source, same := range map[string]bool{
		"// T is.\ntype T struct {\nA int // a\n\n// Long is.\nLong bool\n}\n" + method + fn: true,
		fn + method + typ + "func private() {}":                                              true,
		typ + method:                                                                         false,
		typ + fn:                                                                             false,
		typ + method + fn + "const C = 1":                                                    false,
		typ + method + fn + "var V T":                                                        false,
		"type T struct {\nA uint\nLong bool\n}\n" + method + fn:                              false,
	} {
		if got := api(source); (got == want) != same {
			t.Errorf("the API of\n%s\nis\n%s\nwant it the same as the original's: %t", source, got, same)
		}
	}
}

// declarations returns the exported declarations of the package in dir. They are sorted, and have
// neither comments nor their original layout.
func declarations(t *testing.T, dir string) string {
	t.Helper()
	paths, err := filepath.Glob(filepath.Join(dir, "*.go"))
	servertest.Must(t, err)
	positions := token.NewFileSet()
	var files []*ast.File
	for _, path := range paths {
		if !strings.HasSuffix(path, "_test.go") {
			file, err := parser.ParseFile(positions, path, nil, 0)
			servertest.Must(t, err)
			files = append(files, file)
		}
	}
	pkg, err := doc.NewFromFiles(positions, files, self)
	servertest.Must(t, err)

	var printed []string
	add := func(decl ast.Decl) {
		var text strings.Builder
		servertest.Must(t, format.Node(&text, token.NewFileSet(), decl)) // an empty FileSet drops the layout
		printed = append(printed, text.String()+"\n")
	}
	values, funcs := slices.Concat(pkg.Consts, pkg.Vars), pkg.Funcs
	for _, typ := range pkg.Types {
		add(typ.Decl)
		values = slices.Concat(values, typ.Consts, typ.Vars)
		funcs = slices.Concat(funcs, typ.Funcs, typ.Methods)
	}
	for _, value := range values {
		add(value.Decl)
	}
	for _, fn := range funcs {
		add(fn.Decl)
	}
	slices.Sort(printed)
	return strings.Join(printed, "")
}

// golden compares with a golden file. The first line that differs is enough to find out whether it is meant.
func golden(t *testing.T, file, remedy, got string) {
	t.Helper()
	if *update {
		if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(file, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
	want, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if got == string(want) {
		return
	}
	gotLines, wantLines := strings.Split(got, "\n"), strings.Split(string(want), "\n")
	line := 0
	for line < len(gotLines) && line < len(wantLines) && gotLines[line] == wantLines[line] {
		line++
	}
	t.Errorf("%s:%d is out of date: if the change is meant, run %s and review the diff\n got: %s\nwant: %s",
		file, line+1, remedy, strings.Join(gotLines[line:min(line+1, len(gotLines))], ""), strings.Join(wantLines[line:min(line+1, len(wantLines))], ""))
}
