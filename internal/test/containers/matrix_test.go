package main

import (
	"os"
	"testing"
)

func TestDocumentMatchesGenerator(t *testing.T) {
	rows, err := readRows()
	if err != nil {
		t.Fatal(err)
	}
	got, err := os.ReadFile(document)
	if err != nil {
		t.Fatal(err)
	}
	if want := render(rows); string(got) != want {
		t.Errorf("%s should be:\n%s", document, want)
	}
}
