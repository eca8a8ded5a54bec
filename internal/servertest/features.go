package servertest

import (
	"errors"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/locker/locker"
)

// notInCell matches the markup of a link, and a remark in parentheses.
var notInCell = regexp.MustCompile(`[\[\]]| ?\([^)]*\)`)

// WantFeatures checks a backend against its row in the table of features. Page is the path of
// docs/backends.md.
func WantFeatures(t *testing.T, page, row string, l locker.Locker) {
	t.Helper()
	text, err := os.ReadFile(page)
	Must(t, err)
	cells := func(name string) []string {
		for line := range strings.Lines(notInCell.ReplaceAllString(string(text), "")) {
			if strings.HasPrefix(line, "| "+name+" |") {
				return strings.Split(line, " | ")
			}
		}
		t.Fatalf("%s has no row %q", page, name)
		return nil
	}
	columns, documented := cells("Backend"), cells(row)
	for column, actual := range features(t, l) {
		if i := slices.Index(columns, column); i < 0 || documented[i] != actual {
			t.Errorf("%s: %s of %q should be %q", page, column, row, actual)
		}
	}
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
	return map[string]string{
		"Shared":      word[caps.Shared],
		"Handover":    word[transfers],
		"Jobs":        word[keepsRecords],
		"SaveTx":      word[savesInTx],
		"List":        word[lists],
		"Labels":      word[caps.Labels],
		"Review":      word[reviews],
		"Fair":        word[caps.Fair],
		"Notifies":    word[caps.Notifies],
		"ReportsLoss": word[caps.ReportsLoss],
		"EarlyFree":   caps.EarlyFree.String(),
		"Fencing":     caps.Fencing.String(),
	}
}
