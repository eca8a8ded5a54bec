package transport

import (
	"strconv"
	"strings"
)

// Info is a reply to INFO or CLUSTER INFO.
type Info string

// Field returns the value of a field, or "" if it is missing.
func (i Info) Field(name string) string {
	for line := range strings.Lines(string(i)) {
		if value, ok := strings.CutPrefix(line, name+":"); ok {
			return strings.TrimSpace(value)
		}
	}
	return ""
}

// Int returns the value of a numeric field, or 0 if it is missing.
func (i Info) Int(name string) int {
	n, _ := strconv.Atoi(i.Field(name))
	return n
}
