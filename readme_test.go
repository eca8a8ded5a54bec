package locker_test

import (
	"context"
	"errors"
	"log"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/locker/locker"

	_ "github.com/locker/locker/redisbackend"
)

// readmeExample is the code that README shows.
func readmeExample(ctx context.Context, book func(context.Context, uint64) error, undo func(context.Context, *locker.LostError) error) error {
	client, err := locker.Open(ctx, os.Getenv("LOCKER_URL")) // redis://localhost:6379
	if err != nil {
		return err
	}
	defer client.Close()

	err = client.Do(ctx, "invoice/42", func(ctx context.Context, lock *locker.Lock) error {
		// ctx ends, with the cause, the moment the lock can no longer be trusted. The ledger refuses older tokens.
		return book(ctx, lock.Token())
	}, locker.WithTTL(10*time.Second), locker.WithCompensation(undo))

	if errors.Is(err, locker.ErrLost) {
		log.Print("the lock was lost, and undo was called: ", err) // which also says if undo has failed
	}
	return err
}

// TestReadme holds README to the code: its Go stands in this file, and so compiles and runs.
func TestReadme(t *testing.T) {
	indent := regexp.MustCompile(`(?m)^\t+`)
	read := func(file string) string {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		return indent.ReplaceAllString(string(text), "")
	}
	modules := read("testdata/modules.golden")
	raised := regexp.MustCompile("`([a-z.]+/[a-z/]+)` to ([0-9.]+[0-9])").FindAllStringSubmatch(read("README.md"), -1)
	if len(raised) == 0 {
		t.Error("README does not tell which versions are raised")
	}
	for _, r := range raised {
		if !strings.Contains(modules, r[1]+" v"+r[2]+".") {
			t.Errorf("README says that %s is raised to %s; testdata/modules.golden says something else", r[1], r[2])
		}
	}
	code, blocks := read("readme_test.go"), regexp.MustCompile("(?s)```go\n(.*?)```").FindAllStringSubmatch(read("README.md"), -1)
	if len(blocks) == 0 {
		t.Error("README shows no Go code")
	}
	for _, block := range blocks {
		if !strings.Contains(code, strings.TrimPrefix(block[1], "import ")) {
			t.Errorf("README shows code that is not in this file:\n%s", block[1])
		}
	}
}

// TestGuarantees holds docs/guarantees.md to the suite: the checks that it names exist.
func TestGuarantees(t *testing.T) {
	text, err := os.ReadFile(filepath.Join("docs", "guarantees.md"))
	if err != nil {
		t.Fatal(err)
	}
	files, err := filepath.Glob(filepath.Join("conformance", "internal", "checks", "*.go"))
	if err != nil {
		t.Fatal(err)
	}
	var checks strings.Builder
	for _, file := range files {
		code, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		checks.Write(code)
	}
	named := 0
	for _, list := range regexp.MustCompile(`[^*]\*([a-z-]+(?:,\s[a-z-]+)*)\*[^*]`).FindAllStringSubmatch(string(text), -1) {
		for _, name := range regexp.MustCompile(`,\s`).Split(list[1], -1) {
			if named++; name != "italics" && !strings.Contains(checks.String(), `"`+name+`"`) {
				t.Errorf("the document names the check %q, which the suite does not have", name)
			}
		}
	}
	if named < 20 {
		t.Errorf("the document names only %d checks: does this test still find them?", named)
	}
}

func TestReadmeExample(t *testing.T) {
	t.Setenv("LOCKER_URL", "mem://"+t.Name())
	var booked uint64
	book := func(_ context.Context, token uint64) error {
		booked = token
		return nil
	}
	if err := readmeExample(t.Context(), book, nil); err == nil || !strings.Contains(err.Error(), "WithCompensation(nil)") {
		t.Errorf("without a compensation: %v", err)
	}
	undo := func(context.Context, *locker.LostError) error { return nil }
	if err := readmeExample(t.Context(), book, undo); err != nil || booked == 0 {
		t.Errorf("Do answered %v, booked under token %d", err, booked)
	}
}
