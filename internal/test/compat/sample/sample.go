// Package sample has data that the first release of each format stored, and checks that the working
// tree reads it whole. It imports no driver: a backend's test supplies the code that loads a sample.
//
// testdata/README.md describes the files, and how to add those of a new format.
package sample

import (
	"embed"
	"fmt"
	"path"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

//go:embed testdata/*/*.txt
var files embed.FS

// A Sample is the content of a store after a release has used one lock.
type Sample struct {
	Data string // in a notation that depends on the backend

	kind   string // what the release did, such as "guard"
	format int
	token  uint64        // the last one that the release got
	ticket locker.Ticket // only for the kind "ticket"
}

// read parses the file testdata/BACKEND/KIND-FORMAT.txt.
func read(t *testing.T, file string) (s Sample) {
	t.Helper()
	text, err := files.ReadFile(file)
	must(t, err)
	kind, format, _ := strings.Cut(strings.TrimSuffix(path.Base(file), ".txt"), "-")
	s.kind = kind
	s.format, err = strconv.Atoi(format)
	must(t, err)

	header, data, _ := strings.Cut(string(text), "\n\n")
	s.Data = data
	if s.HasTicket() {
		_, err = fmt.Sscanf(header, "ticket %s\ntoken %d", &s.ticket, &s.token)
	} else {
		_, err = fmt.Sscanf(header, "token %d", &s.token)
	}
	must(t, err)
	return s
}

// HasTicket reports whether the sample has a detached lock. Its lease has ended long ago, so it must be
// loaded with a new one.
func (s Sample) HasTicket() bool { return s.kind == "ticket" }

// word matches a Go string literal, a bare word, or the end of a line.
var word = regexp.MustCompile("`[^`]*`" + `|"(?:[^"\\]|\\.)*"|\S+|\n`)

// Rows splits Data into lines of words. A word can be a Go string literal, which may span lines.
func (s Sample) Rows(t *testing.T) (rows [][]string) {
	t.Helper()
	var row []string
	for _, w := range word.FindAllString(s.Data, -1) {
		switch w[0] {
		case '\n':
			rows = append(rows, row)
			row = nil
		case '`', '"':
			unquoted, err := strconv.Unquote(w)
			must(t, err)
			row = append(row, unquoted)
		default:
			row = append(row, w)
		}
	}
	return rows
}

var must = servertest.Must
