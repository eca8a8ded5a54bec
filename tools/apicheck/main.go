// Command apicheck prints the incompatible changes between the public packages of two versions of a
// module, one per line, and exits with status 1 if there are any.
//
// Usage:
//
//	apicheck OLD_DIR NEW_DIR
//
// Unlike the apidiff command, it follows a type that moved to an internal package behind an alias.
package main

import (
	"fmt"
	"go/types"
	"log"
	"os"
	"slices"
	"strings"

	"golang.org/x/exp/apidiff"
	"golang.org/x/tools/go/packages"
)

func main() {
	log.SetFlags(0)
	log.SetPrefix("apicheck: ")
	if len(os.Args) != 3 {
		log.Fatal("usage: apicheck OLD_DIR NEW_DIR")
	}
	before, err := load(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	after, err := load(os.Args[2])
	if err != nil {
		log.Fatal(err)
	}
	var breaks []string
	for _, change := range apidiff.ModuleChanges(before, after).Changes {
		if !change.Compatible {
			breaks = append(breaks, change.Message)
		}
	}
	if len(breaks) > 0 {
		slices.Sort(breaks)
		fmt.Fprintln(os.Stdout, strings.Join(breaks, "\n"))
		os.Exit(1)
	}
}

// load returns the importable packages of the module in dir.
func load(dir string) (*apidiff.Module, error) {
	mode := packages.NeedName | packages.NeedModule | packages.NeedTypes
	pkgs, err := packages.Load(&packages.Config{Dir: dir, Mode: mode}, "./...")
	if err != nil {
		return nil, err
	}
	module := new(apidiff.Module)
	for _, pkg := range pkgs {
		if len(pkg.Errors) > 0 {
			return nil, fmt.Errorf("load %s in %s: %w", pkg.PkgPath, dir, pkg.Errors[0])
		}
		if pkg.Name == "main" || isInternal(pkg.Types) {
			continue
		}
		adoptAliasedTypes(pkg.Types)
		module.Path = pkg.Module.Path
		module.Packages = append(module.Packages, pkg.Types)
	}
	if len(module.Packages) == 0 {
		return nil, fmt.Errorf("no public packages in %s", dir)
	}
	return module, nil
}

// adoptAliasedTypes makes pkg the declaring package of each internal type that it exports through
// an alias. Otherwise apidiff reports the move as a break and does not compare fields or methods.
func adoptAliasedTypes(pkg *types.Package) {
	for _, name := range pkg.Scope().Names() {
		alias, ok := pkg.Scope().Lookup(name).(*types.TypeName)
		if !ok || !alias.Exported() {
			continue
		}
		if named, ok := types.Unalias(alias.Type()).(*types.Named); ok && isInternal(named.Obj().Pkg()) {
			*named.Obj() = *types.NewTypeName(alias.Pos(), pkg, name, named.Origin())
		}
	}
}

func isInternal(pkg *types.Package) bool {
	return pkg != nil && slices.Contains(strings.Split(pkg.Path(), "/"), "internal")
}
