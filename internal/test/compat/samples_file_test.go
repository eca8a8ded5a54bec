//go:build linux || darwin

package compat

import (
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/filebackend"
	"github.com/locker/locker/internal/clock"
	"github.com/locker/locker/internal/test/compat/sample"
)

// A row is a file's path and its content.
func TestFileSamples(t *testing.T) {
	sample.Run(t, "file", func(t *testing.T, s sample.Sample) sample.Store {
		dir := t.TempDir()
		boot := bootDirName(t)
		for _, row := range s.Rows(t) {
			path, content := filepath.Join(dir, strings.Replace(row[0], "locker-boot-ID", boot, 1)), row[1]
			if strings.HasPrefix(content, "locker-state ") {
				content = renewStateFile(content)
			}
			must(t, os.MkdirAll(filepath.Dir(path), 0o700))
			must(t, os.WriteFile(path, []byte(content), 0o600))
		}
		return sample.Store{URL: "file://" + dir, Guard: checkValue(filebackend.NewGuard(dir).Read)}
	})
}

// bootDirName returns the name of the directory that has the locks of this boot.
func bootDirName(t *testing.T) string {
	dir := t.TempDir()
	client, err := locker.Open(t.Context(), "file://"+dir)
	must(t, err)
	defer client.Close()
	_, err = client.Acquire(t.Context(), "first") // creates the directory
	must(t, err)
	found, err := filepath.Glob(filepath.Join(dir, "locker-boot-*"))
	if len(found) != 1 {
		t.Fatalf("found the boot directories %q: %v", found, err)
	}
	return filepath.Base(found[0])
}

var fileLeaseEnd = regexp.MustCompile(`"until_boot_ns":\d+`)

// renewStateFile makes the holder's lease begin now, and corrects the checksum.
func renewStateFile(content string) string {
	now, _ := clock.Boot() // Open has checked it
	_, body, _ := strings.Cut(strings.TrimSuffix(content, "\n"), "\n")
	body = fileLeaseEnd.ReplaceAllString(body, fmt.Sprintf(`"until_boot_ns":%d`, now+sample.TicketTTL))
	return fmt.Sprintf("locker-state 1 %08x\n%s\n", crc32.ChecksumIEEE([]byte(body)), body)
}
