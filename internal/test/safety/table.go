// Package safety reads the tables of mutants that back "Why it is safe" in each backend and in the
// other parts of the module. README.md describes their format.
package safety

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// part is what one table is about.
type part struct {
	argument string // the file that states the conditions
	testDir  string // the directory of those tests that name none
}

// otherParts has the parts that are not backends, by the names of their tables.
var otherParts = map[string]part{
	"locker":  {"safety.go", "internal/test/client"},
	"guards":  {"internal/test/guards/doc.go", "internal/test/guards"},
	"job":     {"job/safety.go", "job"},
	"command": {"internal/command/safety.go", "internal/command"},
}

func partOf(table string) part {
	if p, ok := otherParts[table]; ok {
		return p
	}
	return part{filepath.Join(table, "safety.go"), table}
}

// Mutant removes one condition of a safety argument.
type Mutant struct {
	Table string // a backend's directory, or a key of otherParts
	Write string // the first words of the item or paragraph that states the condition
	Name  string
	Edits []Edit
	Tests []Test // each must fail
}

func (m Mutant) String() string { return m.Table + "/" + m.Name }

// Argument returns the file that states m's condition.
func (m Mutant) Argument() string { return partOf(m.Table).argument }

// Edit replaces a text that occurs exactly once in a file.
type Edit struct {
	File     string
	Old, New []string // lines
}

// Test is a test or a subtest.
type Test struct {
	Dir     string // of its package
	Name    string // as go test -v prints it
	Failure string // a text that it must print on the mutant
}

// Load reads all tables. Like every path in them, they are relative to the repository's root, which
// must be the working directory.
func Load() ([]Mutant, error) {
	files, err := filepath.Glob("internal/test/safety/*.txt")
	if err != nil {
		return nil, err
	}
	if len(files) == 0 {
		return nil, errors.New("found no tables: run this in the repository's root")
	}
	var mutants []Mutant
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		parsed, err := parse(strings.TrimSuffix(filepath.Base(file), ".txt"), string(text))
		if err != nil {
			return nil, fmt.Errorf("%s: %w", file, err)
		}
		mutants = append(mutants, parsed...)
	}
	return mutants, nil
}

func parse(name, table string) ([]Mutant, error) {
	var mutants []Mutant
	var write string
	for i, line := range strings.Split(table, "\n") {
		keyword, value, _ := strings.Cut(line, " ")
		var err error
		switch {
		case line == "" || keyword == "#":
		case keyword == "write":
			write = value
		case keyword == "mutant":
			if slices.ContainsFunc(mutants, func(m Mutant) bool { return m.Name == value }) {
				err = fmt.Errorf("a second mutant is named %s", value)
			}
			mutants = append(mutants, Mutant{Table: name, Write: write, Name: value})
		case len(mutants) == 0:
			err = errors.New("want a mutant first")
		default:
			err = mutants[len(mutants)-1].add(keyword, value)
		}
		if err != nil {
			return nil, fmt.Errorf("line %d: %w", i+1, err)
		}
	}
	for _, m := range mutants {
		if m.Write == "" || len(m.Edits) == 0 || len(m.Tests) == 0 {
			return nil, fmt.Errorf("mutant %s needs a write, a file and a test", m.Name)
		}
	}
	return mutants, nil
}

// add adds one line of the table to m.
func (m *Mutant) add(keyword, value string) error {
	last := len(m.Edits) - 1
	switch {
	case keyword == "test":
		test, failure, _ := strings.Cut(value, ": ")
		if failure == "" {
			return fmt.Errorf("test %s needs the text of its failure", test)
		}
		name, dir, elsewhere := strings.Cut(test, " in ")
		if !elsewhere {
			dir = partOf(m.Table).testDir
		}
		m.Tests = append(m.Tests, Test{Dir: dir, Name: name, Failure: failure})
	case keyword == "file":
		m.Edits = append(m.Edits, Edit{File: value})
	case keyword == "-" && last >= 0:
		m.Edits[last].Old = append(m.Edits[last].Old, value)
	case keyword == "+" && last >= 0:
		m.Edits[last].New = append(m.Edits[last].New, value)
	default:
		return fmt.Errorf("unexpected %q", keyword)
	}
	return nil
}

// Sources returns the mutated text of each file that m edits. It writes nothing.
func (m Mutant) Sources() (map[string]string, error) {
	sources := make(map[string]string)
	for _, edit := range m.Edits {
		source, edited := sources[edit.File]
		if !edited {
			text, err := os.ReadFile(edit.File)
			if err != nil {
				return nil, err
			}
			source = string(text)
		}
		old := strings.Join(edit.Old, "\n")
		if n := strings.Count(source, old); n != 1 {
			return nil, fmt.Errorf("%s has %q %d times, want once", edit.File, old, n)
		}
		sources[edit.File] = strings.Replace(source, old, strings.Join(edit.New, "\n"), 1)
	}
	return sources, nil
}
