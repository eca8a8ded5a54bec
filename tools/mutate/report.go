package main

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"
)

// report prints the score of each package, and each survivor that is not accepted. It returns their
// number.
func report(w io.Writer, mutants []mutant, results map[string]result, accepted map[string]string) (unaccepted int) {
	columns := slices.Concat([]string{"mutants", string(killed), string(hung)}, classes, []string{"new"})
	counts := make(map[string]map[string]int) // by package and column
	for _, m := range mutants {
		r := results[m.name]
		column, listed := accepted[m.name]
		switch {
		case r.detected() && listed:
			fmt.Fprintf(w, "accepted, but %s by %s: %s\n", r.Outcome, r.Check, m.name)
			column = string(r.Outcome)
		case r.detected():
			column = string(r.Outcome)
		case !listed:
			fmt.Fprintf(w, "%s (%s)\t%s\n", r.Outcome, m.position, m.name)
			column = "new"
			unaccepted++
		}
		if counts[m.pkg] == nil {
			counts[m.pkg] = make(map[string]int)
		}
		counts[m.pkg]["mutants"]++
		counts[m.pkg][column]++
	}

	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', tabwriter.AlignRight)
	defer table.Flush()
	fmt.Fprintf(table, "\t%s\t\n", strings.Join(columns, "\t"))
	for _, pkg := range slices.Sorted(maps.Keys(counts)) {
		fmt.Fprint(table, pkg, "\t")
		for _, column := range columns {
			fmt.Fprint(table, counts[pkg][column], "\t")
		}
		fmt.Fprintln(table)
	}
	return unaccepted
}

// reportObsolete prints the accepted names that no mutant has, because the source has changed.
func reportObsolete(w io.Writer, mutants []mutant, accepted map[string]string) {
	for _, name := range slices.Sorted(maps.Keys(accepted)) {
		if !slices.ContainsFunc(mutants, func(m mutant) bool { return m.name == name }) {
			fmt.Fprintf(w, "accepted, but no longer exists: %s\n", name)
		}
	}
}
