package servertest_test

import (
	"go/build"
	"strings"
	"testing"

	_ "github.com/locker/locker/internal/test/servertest/pgtest"    // registers pgx for this package's tests
	_ "github.com/locker/locker/internal/test/servertest/redistest" // and go-redis
)

// The package comment gives the reason for this rule.
func TestImportsNoDriver(t *testing.T) {
	pkg, err := build.ImportDir(".", 0)
	if err != nil {
		t.Fatal(err)
	}
	for _, path := range pkg.Imports {
		host, _, _ := strings.Cut(path, "/")
		standard := !strings.Contains(host, ".")
		if !standard && path != "github.com/locker/locker" {
			t.Errorf("servertest imports %s; move that code to redistest, pgtest or etcdtest", path)
		}
	}
}
