package main

import (
	"os"
	"strings"
	"testing"
)

func TestDocumentMatchesGenerator(t *testing.T) {
	lines, err := earlierLines()
	if err != nil {
		t.Fatal(err)
	}
	got, err := os.ReadFile(document)
	if err != nil {
		t.Fatal(err)
	}
	if want := render(lines); !strings.HasPrefix(string(got), want) {
		t.Errorf("%s should start with:\n%s", document, want)
	}
}
