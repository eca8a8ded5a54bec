//go:build unix

package main

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// Workers hold locks while their events are recorded, so a stalled disk must not block them.
func TestHistoryDoesNotWaitForTheDisk(t *testing.T) {
	path := filepath.Join(t.TempDir(), "slow")
	if err := syscall.Mkfifo(path, 0o600); err != nil {
		t.Fatal(err)
	}
	h, err := newHistory(path)
	if err != nil {
		t.Fatal(err)
	}
	const events = 100
	long := strings.Repeat("x", 10_000) // in total more than the pipe's buffer
	noted := make(chan struct{})
	go func() {
		defer close(noted)
		for range events {
			h.note(event{Kind: kindFault, Text: long})
		}
	}()
	select {
	case <-noted:
	case <-time.After(10 * time.Second):
		t.Error("an event waits until those before are written")
	}
	disk, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	read := make(chan int)
	go func() {
		all, err := io.ReadAll(disk)
		if err != nil {
			t.Error(err)
		}
		read <- strings.Count(string(all), "\n")
	}()
	if err := h.close(); err != nil {
		t.Error(err)
	}
	if n := <-read; n != events {
		t.Errorf("%d of %d events were written", n, events)
	}
}
