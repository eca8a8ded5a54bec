package pgurl

import (
	"fmt"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strings"
)

// A Namespace is the URL parameter that separates a backend's locks within one database.
type Namespace struct {
	Param   string
	Default string // the value that selects the same locks as no value
	Suffix  string // turns the name of a schema into a value of its own
}

// schemaParams choose the application's schema, in pgx or in another driver. The server ignores their case.
var schemaParams = []string{"schema", "currentschema", "search_path", "schema_search_path", "options"}

// searchPathOption finds the value in "-c search_path=…" and "--search-path=…". A backslash escapes a space.
var searchPathOption = regexp.MustCompile(`(?i)search[_-]path=((?:\\.|\S)*)`)

var plainName = regexp.MustCompile(`^[a-z_][a-z0-9_]*$`)

// check refuses a URL that has a schema of its own, but no namespace. Its users would expect locks of their
// own too, and would skip each other's jobs.
func (n Namespace) check(query url.Values) error {
	if query.Get(n.Param) != "" {
		return nil
	}
	for _, param := range slices.Sorted(maps.Keys(query)) {
		if !slices.Contains(schemaParams, strings.ToLower(param)) {
			continue
		}
		for _, path := range query[param] {
			if param == "options" {
				path = searchPathIn(path)
			}
			schema := firstSchema(path)
			if schema == "public" {
				continue
			}
			if !plainName.MatchString(schema) { // whether its case counts depends on the driver
				schema = "NAME"
			}
			return fmt.Errorf(`the schema in URL parameter %s does not separate locks: add "%s=%s" to keep the locks and job records `+
				`that all schemas share, or stop this schema's clients and add "%[2]s=%[4]s" for new ones`, param, n.Param, n.Default, schema+n.Suffix)
		}
	}
	return nil
}

// searchPathIn returns the search path that a value of the parameter options sets, or "".
func searchPathIn(options string) (path string) {
	for _, match := range searchPathOption.FindAllStringSubmatch(options, -1) {
		path = strings.ReplaceAll(match[1], `\`, "") // the last one counts
	}
	return path
}

// firstSchema returns the first schema of a search path that an application has chosen, or "public".
func firstSchema(path string) string {
	for item := range strings.SplitSeq(path, ",") {
		switch schema := strings.Trim(item, `"' `); strings.ToLower(schema) {
		case "", "$user", "pg_catalog", "pg_temp":
		case "public":
			return "public"
		default:
			return schema
		}
	}
	return "public"
}
