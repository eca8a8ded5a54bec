package main

import (
	"cmp"
	_ "embed"
	"fmt"
	"go/ast"
	"go/token"
	"go/types"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/tools/go/packages"
)

// mutant is one change to the source.
type mutant struct {
	id       int    // selects it at run time; the first is 1
	name     string // such as "membackend.Store.grant: delete `s.lastToken++`"; has no line number
	pkg      string
	position string
}

// program is the source with all mutants compiled in.
type program struct {
	mutants []mutant
	files   map[string][]byte // by the path that they replace or add
}

//go:embed switches/switches.go
var switches string

// instrument adds the mutants of a target to the program.
func (p *program) instrument(root string, t target) error {
	const mode = packages.NeedName | packages.NeedFiles | packages.NeedSyntax | packages.NeedTypes | packages.NeedTypesInfo
	loaded, err := packages.Load(&packages.Config{Mode: mode, Dir: root, Env: buildEnv()}, "./"+t.dir)
	if err != nil {
		return err
	}
	if packages.PrintErrors(loaded) > 0 {
		return fmt.Errorf("%s does not compile", t.dir)
	}
	pkg := loaded[0]
	for _, name := range t.files {
		path := filepath.Join(pkg.Dir, name)
		i := slices.IndexFunc(pkg.Syntax, func(f *ast.File) bool { return pkg.Fset.File(f.Pos()).Name() == path })
		if i < 0 {
			return fmt.Errorf("%s has no file %s", t.dir, name)
		}
		if p.files[path], err = p.rewrite(pkg, pkg.Syntax[i]); err != nil {
			return err
		}
	}
	added := strings.Replace(switches, "\npackage switches", "\npackage "+pkg.Name, 1)
	p.files[filepath.Join(pkg.Dir, "mutant_switches.go")] = []byte(added)
	return nil
}

// rewriter collects the mutants of one file.
type rewriter struct {
	program         *program
	pkg             *types.Package
	info            *types.Info
	file            *token.File
	source          []byte
	wholeStatements map[ast.Expr]bool // calls whose results are not used

	function string // that is being visited
	wrappers []wrapper
}

// wrapper is text to insert around source[start:end].
type wrapper struct {
	start, end    int
	before, after string
}

func (p *program) rewrite(pkg *packages.Package, file *ast.File) (_ []byte, err error) {
	r := &rewriter{program: p, pkg: pkg.Types, info: pkg.TypesInfo, file: pkg.Fset.File(file.Pos())}
	if r.source, err = os.ReadFile(r.file.Name()); err != nil {
		return nil, err
	}
	r.wholeStatements = callStatements(file)
	for _, decl := range file.Decls {
		if function, ok := decl.(*ast.FuncDecl); ok {
			r.mutateFunc(function)
		}
	}
	return r.apply(), nil
}

func callStatements(file *ast.File) map[ast.Expr]bool {
	calls := make(map[ast.Expr]bool)
	for node := range ast.Preorder(file) {
		switch s := node.(type) {
		case *ast.ExprStmt:
			calls[s.X] = true
		case *ast.DeferStmt:
			calls[s.Call] = true
		case *ast.GoStmt:
			calls[s.Call] = true
		}
	}
	return calls
}

// wrap adds a mutant that surrounds node with text, in which # stands for the mutant's ID.
func (r *rewriter) wrap(node ast.Node, change, before, after string) {
	m := mutant{id: len(r.program.mutants) + 1, pkg: r.pkg.Name()}
	m.name = r.program.uniqueName(m.pkg + "." + r.function + ": " + change)
	m.position = fmt.Sprintf("%s:%d", filepath.Base(r.file.Name()), r.file.Line(node.Pos()))
	r.program.mutants = append(r.program.mutants, m)

	withID := strings.NewReplacer("(#", "("+strconv.Itoa(m.id))
	r.wrappers = append(r.wrappers, wrapper{
		start: r.file.Offset(node.Pos()), end: r.file.Offset(node.End()),
		before: withID.Replace(before), after: withID.Replace(after),
	})
}

// uniqueName numbers the repeats of a change within a function.
func (p *program) uniqueName(name string) string {
	unique := name
	for n := 2; slices.ContainsFunc(p.mutants, func(m mutant) bool { return m.name == unique }); n++ {
		unique = fmt.Sprintf("%s (%d)", name, n)
	}
	return unique
}

// apply returns the source with all wrappers. They nest, because each surrounds a node.
func (r *rewriter) apply() (out []byte) {
	slices.SortStableFunc(r.wrappers, func(a, b wrapper) int { return cmp.Or(a.start-b.start, b.end-a.end) })
	before, after := make(map[int]string), make(map[int]string)
	for _, w := range r.wrappers { // outer ones first
		before[w.start] += w.before
		after[w.end] = w.after + after[w.end]
	}
	for offset, b := range r.source {
		out = append(out, after[offset]+before[offset]...)
		out = append(out, b)
	}
	return out
}

func (r *rewriter) text(node ast.Node) string {
	return string(r.source[r.file.Offset(node.Pos()):r.file.Offset(node.End())])
}

// quote returns the beginning of a node's source, for the name of a mutant.
func (r *rewriter) quote(node ast.Node) string {
	const limit = 70
	text, _, cut := strings.Cut(r.text(node), "\n")
	if cut || len(text) > limit {
		text = text[:min(len(text), limit)] + "..."
	}
	return "`" + strings.Join(strings.Fields(text), " ") + "`"
}

func (r *rewriter) qualifier(pkg *types.Package) string {
	if pkg == r.pkg {
		return ""
	}
	return pkg.Name()
}
