package servertest

import (
	"errors"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/locker/locker"
)

// notInCell matches the markup of a link, and a remark in parentheses.
var notInCell = regexp.MustCompile(`[\[\]]| ?\([^)]*\)`)

// WantFeatures checks a backend against its rows in the tables of docs/backends.md, whose path is page.
// A row that names a setting, after "with" or "without", need not be in every table.
func WantFeatures(t *testing.T, page, row string, l locker.Locker) {
	t.Helper()
	text, err := os.ReadFile(page)
	Must(t, err)
	documented := documentedCells(string(text), row)
	if len(documented) == 0 {
		t.Fatalf("%s has no row %q", page, row)
	}
	isVariant := strings.Contains(row, " with")
	for column, actual := range features(t, l) {
		cell, listed := documented[column]
		noSuchFault := cell == "n/a" && actual == "yes"
		if cell != actual && !noSuchFault && (listed || !isVariant) {
			t.Errorf("%s: %q of %q should be %q", page, column, row, actual)
		}
	}
}

// documentedCells returns the cells of a row in all tables whose first column is "Backend", by the name of their column.
func documentedCells(page, row string) map[string]string {
	byColumn := map[string]string{}
	var columns []string
	for line := range strings.Lines(notInCell.ReplaceAllString(page, "")) {
		cells := strings.Split(strings.Trim(line, "| \n"), " | ")
		switch {
		case cells[0] == "Backend":
			columns = cells
		case !strings.HasPrefix(line, "|"): // the table has ended
			columns = nil
		case cells[0] == row && columns != nil:
			for i, cell := range cells {
				byColumn[columns[i]] = cell
			}
		}
	}
	return byColumn
}

// features returns the true cells by the name of their column.
func features(t *testing.T, l locker.Locker) map[string]string {
	_, transfers := locker.As[locker.Transferer](l)
	_, savesInTx := locker.As[locker.TxRecordStore](l)
	_, lists := locker.As[locker.Lister](l)
	_, reviews := locker.As[locker.Reviewer](l)
	records, keepsRecords := locker.As[locker.RecordStore](l)
	if keepsRecords {
		_, err := records.ReadRecord(t.Context(), "features")
		keepsRecords = !errors.Is(err, errors.ErrUnsupported)
	}
	caps := l.Capabilities()
	word := map[bool]string{true: "yes", false: "no"}
	tokensSurvive := map[locker.Fencing]string{
		locker.FencingVolatile: "nothing",
		locker.FencingRestart:  "a clean restart",
		locker.FencingCrash:    "a crash",
		locker.FencingFailover: "a crash or failover",
	}
	return map[string]string{
		"Lock survives a lost connection": word[caps.EarlyFree&locker.EarlyFreeDisconnect == 0],
		"Lock survives a restart":         word[caps.EarlyFree&locker.EarlyFreeRestart == 0],
		"Lock survives a failover":        word[caps.EarlyFree&locker.EarlyFreeFailover == 0],
		"Tokens keep increasing after":    tokensSurvive[caps.Fencing],

		"Shared locks":                   word[caps.Shared],
		"Handover":                       word[transfers],
		"Jobs":                           word[keepsRecords],
		"Checkpoint in your transaction": word[savesInTx],
		"List of held keys":              word[lists],
		"Holder's label":                 word[caps.Labels],
		"Review of settings":             word[reviews],

		"Waiters are served in order":      word[caps.Fair],
		"A release wakes a waiter":         word[caps.Notifies],
		"A holder notices `Break` at once": word[caps.ReportsLoss],
	}
}
