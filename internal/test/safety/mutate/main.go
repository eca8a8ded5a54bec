// Command mutate removes the conditions of the safety arguments, one at a time. It exits
// with status 1 unless each cited test passes with its condition and fails without it.
//
// Usage, from the repository's root:
//
//	go run ./internal/test/safety/mutate [-run REGEXP] [-v]
package main

import (
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/locker/locker/internal/test/safety"
)

var (
	only    = flag.String("run", "", "test only the mutants whose TABLE/NAME matches this regular expression")
	verbose = flag.Bool("v", false, "print how each test has failed")
)

func main() {
	log.SetFlags(0)
	flag.Parse()
	if err := run(); err != nil {
		log.Fatal("mutate: ", err)
	}
}

func run() error {
	selected, err := regexp.Compile(*only)
	if err != nil {
		return err
	}
	mutants, err := safety.Load()
	if err != nil {
		return err
	}
	mutants = slices.DeleteFunc(mutants, func(m safety.Mutant) bool { return !selected.MatchString(m.String()) })
	if len(mutants) == 0 {
		return errors.New("no mutant matches -run")
	}
	original, err := newTree(nil)
	if err != nil {
		return err
	}
	defer os.RemoveAll(original.dir)

	var missed []string
	for _, m := range mutants {
		start := time.Now()
		if err := catch(m, original); err != nil {
			log.Printf("MISSED %v: %v", m, err)
			missed = append(missed, m.String())
			continue
		}
		log.Printf("caught %v (%v)", m, time.Since(start).Round(time.Second))
	}
	log.Printf("%d of %d mutants were caught", len(mutants)-len(missed), len(mutants))
	if len(missed) > 0 {
		return fmt.Errorf("missed %s", strings.Join(missed, ", "))
	}
	return nil
}

// catch returns nil if each of m's tests passes on the original, and fails on m with its text.
func catch(m safety.Mutant, original *tree) error {
	sources, err := m.Sources()
	if err != nil {
		return err
	}
	mutated, err := newTree(sources)
	if err != nil {
		return err
	}
	defer os.RemoveAll(mutated.dir)
	for _, test := range m.Tests {
		if r := original.result(test); r.outcome != passed {
			return fmt.Errorf("without the mutant, %s %s\n%s", test.Name, r.outcome, r.output)
		}
		r := mutated.result(test)
		if r.outcome != failed {
			return fmt.Errorf("%s %s\n%s", test.Name, r.outcome, r.output)
		}
		if *verbose {
			log.Print(r.output)
		}
	}
	return nil
}
