// Command cmd runs the workloads and writes their counts to a file, as JSON.
package main

import (
	"encoding/json"
	"flag"
	"os"
	"regexp"
	"testing"

	"github.com/locker/locker/internal/test/compat/workload"
)

var output = flag.String("o", "counts.json", "the `file` to write")

// The fake clock is available only to a test.
func main() {
	testing.Main(regexp.MatchString, []testing.InternalTest{{Name: "Workloads", F: run}}, nil, nil)
}

func run(t *testing.T) {
	text, err := json.Marshal(workload.Run(t))
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(*output, text, 0o600); err != nil {
		t.Fatal(err)
	}
}
