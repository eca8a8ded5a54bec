package sqlbackend

import (
	"flag"
	"os"
	"strings"
	"testing"
)

var updateGolden = flag.Bool("update", false, "write the golden file instead of comparing with it")

// TestGrantSQL keeps the statement in the golden file equal to the one that is sent.
func TestGrantSQL(t *testing.T) {
	const file, marker = "testdata/grant.sql", "-- make update writes the rest of this file.\n"
	s, err := Postgres.statements("")
	if err != nil {
		t.Fatal(err)
	}
	server := settings{"fsync": "on", "synchronous_commit": "on", "default_commit": "on", "transaction_read_only": "off"}
	s.trust = s.trustFor(server, true)
	s.access = server.rowAccess()
	sent := "\n" + s.expanded().grant + ";\n"

	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	header, shown, found := strings.Cut(string(text), marker)
	switch {
	case !found:
		t.Fatalf("%s lacks the line %q", file, marker)
	case *updateGolden:
		if err := os.WriteFile(file, []byte(header+marker+sent), 0o644); err != nil {
			t.Fatal(err)
		}
	case shown != sent:
		t.Errorf("%s is out of date: if the change is meant, run make update and review the diff\n got: %s\nwant: %s", file, sent, shown)
	}
}
