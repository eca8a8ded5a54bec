// Command vet runs the analyzers of go vet on source code. For another GOOS it is quicker than go vet,
// which first compiles every dependency for that system.
package main

import (
	"golang.org/x/tools/go/analysis/multichecker"
	"golang.org/x/tools/go/analysis/suite/vet"
)

func main() { multichecker.Main(vet.Suite...) }
