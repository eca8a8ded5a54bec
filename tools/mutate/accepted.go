package main

import (
	"fmt"
	"os"
	"slices"
	"strings"
)

// classes are the reasons to accept a survivor. survivors.txt explains them.
var classes = []string{"equivalent", "allowed", "beyond", "missed"}

// readAccepted returns the class of each mutant that survivors.txt lists.
func readAccepted(path string) (map[string]string, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	accepted := make(map[string]string)
	var class string
	for i, line := range strings.Split(string(text), "\n") {
		name, isMutant := strings.CutPrefix(line, "\t")
		heading, _, _ := strings.Cut(line, ":")
		switch {
		case line == "":
			class = ""
		case strings.HasPrefix(line, "#"):
		case class == "" && slices.Contains(classes, heading):
			class = heading
		case class == "":
			return nil, fmt.Errorf("%s:%d: a paragraph must start with one of %v and a colon", path, i+1, classes)
		case isMutant:
			accepted[name] = class
		}
	}
	return accepted, nil
}
