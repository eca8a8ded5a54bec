package main

import (
	"os"
	"strings"
	"testing"

	"github.com/locker/locker/internal/test/faketime"
)

// The fake clock makes the printed times exact.
func TestOutputMatchesReadme(t *testing.T) {
	readme, err := os.ReadFile("../../README.md")
	if err != nil {
		t.Fatal(err)
	}
	faketime.Test(t, func(t *testing.T) {
		var out strings.Builder
		if err := run(t.Context(), &out); err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(string(readme), "```text\n"+out.String()+"```") {
			t.Errorf("README.md does not show this output:\n%s", &out)
		}
	})
}
