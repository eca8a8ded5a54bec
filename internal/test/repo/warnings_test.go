package repo_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// A textSource is where the text of a warning is written, if that is not in the call that logs it.
type textSource struct {
	file string
	name string // of a function or constant; empty for the whole file
}

var urlWarnings = []textSource{{"internal/lockurl/parse.go", "Parse"}}

// indirectWarnings has the sources of every warning whose message is not a literal, by file and
// expression. One without sources passes on a message that is checked elsewhere, or is not ours.
var indirectWarnings = map[string][]textSource{
	"do.go: message":                                                nil, // see warnIfUnconfirmed in messageOf
	"internal/command/connect.go: warning":                          urlWarnings,
	"internal/command/log.go: record.Message":                       nil, // from the library
	"internal/command/output.go: format":                            nil, // from advise
	"internal/command/output.go: text":                              nil, // from advise
	"job/advice.go: w.message":                                      {{"job/advice.go", ""}},
	"warnings.go: message":                                          nil, // see warn in messageOf
	"open.go: warning":                                              urlWarnings,
	"pgbackend/backend.go: b.noSequenceWarning()":                   {{"pgbackend/review.go", "noSequenceWarning"}},
	"redisbackend/recovery.go: review.BlindRisk":                    {{"redisbackend/internal/review/roll_call.go", "BlindRisk"}},
	"redisbackend/core.go: absent.Message":                          {{"redisbackend/internal/review/report.go", "Absent"}},
	"redisbackend/core.go: risk.Message":                            {{"redisbackend/internal/review/report.go", "eviction"}},
	"redisbackend/internal/redlock/election.go: quarantine.Error()": {{"redisbackend/internal/redlock/election.go", "verdict"}},

	`internal/command/status.go: strings.TrimPrefix(s.Err.Error(), "job: ")`: {{"job/job.go", "ErrFuture"}},
}

// statesRemedy matches a message with a clause that tells the user what to do.
var statesRemedy = regexp.MustCompile(`([;:,] |\()(allow|check|did you mean|have an administrator|hold fewer|put|raise|remove|run|start the job|to start over|use)\b`)

// TestEveryWarningHasARemedy checks that a warning says what to do, or that a reader who searches docs/troubleshooting.md
// finds it. An entry is quoted in a table's first column. It is the whole message, or a part that no other warning has.
func TestEveryWarningHasARemedy(t *testing.T) {
	firstCells := captures(regexp.MustCompile(`(?m)^\| ([^|]*)`), readFiles(t, "docs/troubleshooting.md"))
	entries := captures(regexp.MustCompile("`([^`]+)`"), strings.Join(firstCells, "\n"))
	warnings := sourceWarnings(t)
	for message, file := range warnings {
		identifies := func(entry string) bool {
			for other := range warnings {
				if other != message && strings.Contains(other, entry) {
					return entry == message
				}
			}
			return strings.Contains(message, entry)
		}
		if !statesRemedy.MatchString(message) && !slices.ContainsFunc(entries, identifies) {
			t.Errorf("this warning of %s states no remedy, and docs/troubleshooting.md has no entry for it: %s", file, message)
		}
	}
}

// sourceWarnings returns the file of each warning, by its message.
func sourceWarnings(t *testing.T) map[string]string {
	warnings := map[string]string{}
	seen := map[string]bool{}
	for _, file := range filesThatMayWarn(t) {
		for _, message := range messagesIn(parseFile(t, file)) {
			if text := literalText(message); text != "…" {
				warnings[text] = file
				continue
			}
			site := file + ": " + types.ExprString(message)
			seen[site] = true
			sources, known := indirectWarnings[site]
			if !known {
				t.Errorf("cannot find the text of a warning: add %q to indirectWarnings", site)
			}
			for _, source := range sources {
				for _, text := range source.sentences(t) {
					warnings[text] = source.file
				}
			}
		}
	}
	for site := range indirectWarnings {
		if !seen[site] {
			t.Errorf("indirectWarnings lists %q, which logs no warning", site)
		}
	}
	return warnings
}

// filesThatMayWarn leaves out most files, because parsing them all takes seconds under the race detector.
func filesThatMayWarn(t *testing.T) (files []string) {
	notForUsers := []string{"bench", "bin", "examples", "internal/test", "tools"}
	err := fs.WalkDir(os.DirFS("."), ".", func(file string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && slices.Contains(notForUsers, file):
			return fs.SkipDir
		case path.Ext(file) != ".go" || strings.HasSuffix(file, "_test.go"):
			return nil
		}
		text := readFiles(t, file)
		if strings.Contains(text, "Warn") || strings.Contains(text, "warn") || strings.Contains(text, "advise") {
			files = append(files, file)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

func parseFile(t *testing.T, file string) *ast.File {
	t.Helper()
	parsed, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	return parsed
}

// messagesIn returns the message of each call that may log or print a warning.
func messagesIn(file *ast.File) (messages []ast.Expr) {
	var printers []string // the command's functions, and the variables that hold one
	if file.Name.Name == "command" {
		printers = []string{"warn", "advise"}
	}
	for node := range ast.Preorder(file) {
		switch node := node.(type) {
		case *ast.AssignStmt:
			if slices.Contains(printers, types.ExprString(node.Rhs[0])) {
				printers = append(printers, types.ExprString(node.Lhs[0]))
			}
		case *ast.CallExpr:
			if slices.Contains(printers, types.ExprString(node.Fun)) {
				messages = append(messages, printedMessage(node))
			} else if message := messageOf(node); message != nil {
				messages = append(messages, message)
			}
		}
	}
	return messages
}

// printedMessage returns the format of a call of warn or advise, or its argument if that is all it prints.
func printedMessage(call *ast.CallExpr) ast.Expr {
	if types.ExprString(call.Args[0]) == `"%s"` {
		return call.Args[1]
	}
	return call.Args[0]
}

// messageOf returns the message of a method call that may log a warning, or nil.
func messageOf(call *ast.CallExpr) ast.Expr {
	method, ok := call.Fun.(*ast.SelectorExpr)
	if !ok {
		return nil
	}
	switch method.Sel.Name {
	case "Warn":
		if types.ExprString(method.X) != "pgpublication" { // that function calls WarnContext
			return call.Args[0]
		}
	case "WarnContext", "warnIfUnconfirmed":
		return call.Args[1]
	case "warn":
		if strings.HasSuffix(types.ExprString(method.X), ".warnings") {
			return call.Args[2]
		}
	case "Log", "LogAttrs":
		if len(call.Args) > 2 && !slices.Contains([]string{"slog.LevelDebug", "slog.LevelInfo"}, types.ExprString(call.Args[1])) {
			return call.Args[2]
		}
	}
	return nil
}

// literalText returns the text of a string expression, with "…" for each part that is not a literal.
func literalText(expr ast.Expr) string {
	switch expr := expr.(type) {
	case *ast.BasicLit:
		if text, err := strconv.Unquote(expr.Value); err == nil {
			return text
		}
	case *ast.BinaryExpr:
		if expr.Op == token.ADD {
			return literalText(expr.X) + literalText(expr.Y)
		}
	}
	return "…"
}

// sentences returns the strings of four words or more, except those that continue another after a semicolon.
func (s textSource) sentences(t *testing.T) (texts []string) {
	t.Helper()
	ast.Inspect(s.declaration(t), func(node ast.Node) bool {
		expr, ok := node.(ast.Expr)
		if !ok || literalText(expr) == "…" {
			return true
		}
		text := literalText(expr)
		if len(strings.Fields(text)) >= 4 && !strings.HasPrefix(strings.TrimLeft(text, "…"), ";") {
			texts = append(texts, text)
		}
		return false
	})
	if len(texts) == 0 {
		t.Errorf("%s has no message in %s", s.file, s.name)
	}
	return texts
}

func (s textSource) declaration(t *testing.T) ast.Node {
	t.Helper()
	file := parseFile(t, s.file)
	if s.name == "" {
		return file
	}
	for node := range ast.Preorder(file) {
		if function, ok := node.(*ast.FuncDecl); ok && function.Name.Name == s.name {
			return node
		}
		if value, ok := node.(*ast.ValueSpec); ok && value.Names[0].Name == s.name {
			return node
		}
	}
	t.Fatalf("%s does not declare %s", s.file, s.name)
	return nil
}
