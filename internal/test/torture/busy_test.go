//go:build unix

package main

import (
	"testing"
	"time"

	"github.com/locker/locker/internal/test/servertest"
)

// The run also fails unless the judged keys have been part of groups.
func TestBusyTable(t *testing.T) {
	servertest.Long(t)
	s := settings{Time: 12 * time.Second, TTL: time.Second, Seed: 1, Processes: 4, Keys: 4, Out: t.TempDir()}
	wantPass(t, s, starter{"postgres-table-busy", startBusyTable}, "postgres")
}
