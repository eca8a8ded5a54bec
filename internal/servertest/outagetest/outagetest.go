// Package outagetest checks a backend against the table "How long a call can take" in
// docs/guarantees.md.
package outagetest

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/servertest"
)

// A Subject is a client whose server can fail.
type Subject struct {
	Client *locker.Client
	Rival  *locker.Client // is not affected by the faults

	Freeze func() // makes all connections silent, including new ones
	Refuse func() // closes all connections, and refuses new ones
}

// A Row is a backend's row in the table.
type Row struct {
	Root  string        // the path of the repository
	Name  string        // the first cell
	Slack time.Duration // how much longer a call may take in the test
}

// A column is a call that meets an outage. Its function calls begin to start the outage.
type column struct {
	name string
	call func(ctx context.Context, s Subject, key string, begin func()) error
}

var columns = []column{{"Acquire", try}, {"a waiter", standBy}, {"Release", release}, {"Inspect", inspect}}

// Verify makes the calls of all cells at once, each on a new Subject. It leaves out those that take a
// minute, which the backend must test in fake time.
func (r Row) Verify(t *testing.T, open func() Subject) {
	t.Helper()
	var running sync.WaitGroup
	defer running.Wait()
	for i, cell := range r.cells(t) {
		var silent, refusing int
		_, err := fmt.Sscanf(cell, "%d / %d", &silent, &refusing)
		servertest.Must(t, err)
		start := func(s Subject, state string, fault func(), seconds int) {
			running.Go(func() {
				limit := time.Duration(seconds)*time.Second + r.Slack
				if err := columns[i].failsWithin(t.Context(), s, fault, limit); err != nil {
					t.Errorf("%s on a %s server: %v", columns[i].name, state, err)
				}
			})
		}
		if silent < 60 {
			first, second := open(), open()
			start(first, "silent", first.Freeze, silent)
			start(second, "refusing", second.Refuse, refusing)
		}
	}
}

// cells returns the row's text for each of the columns.
func (r Row) cells(t *testing.T) []string {
	t.Helper()
	page, err := os.ReadFile(filepath.Join(r.Root, "docs", "guarantees.md"))
	servertest.Must(t, err)
	_, section, _ := strings.Cut(string(page), "## How long a call can take")
	_, rest, found := strings.Cut(section, "\n| "+r.Name+" |")
	if !found {
		t.Fatalf("the table has no row %q", r.Name)
	}
	return strings.Split(rest, "|")[:len(columns)]
}

// failsWithin returns nil if the call fails by itself within limit of the fault.
func (c column) failsWithin(ctx context.Context, s Subject, fault func(), limit time.Duration) error {
	ctx, cancel := context.WithCancel(ctx) // a deadline would make some backends more patient
	defer cancel()
	begun := make(chan *time.Timer, 1)
	err := c.call(ctx, s, rand.Text(), func() {
		begun <- time.AfterFunc(limit, cancel)
		fault()
	})
	if len(begun) == 0 {
		return fmt.Errorf("it ended before the outage: %w", err)
	}
	if inTime := (<-begun).Stop(); !inTime {
		return fmt.Errorf("it took more than %v: %w", limit, err)
	}
	if !errors.Is(err, locker.ErrUnavailable) {
		return fmt.Errorf("its result is not an outage: %w", err)
	}
	return nil
}

func try(ctx context.Context, s Subject, key string, begin func()) error {
	begin()
	_, err := s.Client.Acquire(ctx, key, locker.WithNoWait())
	return err
}

func standBy(ctx context.Context, s Subject, key string, begin func()) error {
	if _, err := s.Rival.Acquire(ctx, key); err != nil {
		return err
	}
	defer time.AfterFunc(time.Second, begin).Stop() // it has found the key held by then
	_, err := s.Client.Acquire(ctx, key)
	return err
}

func release(ctx context.Context, s Subject, key string, begin func()) error {
	lock, err := s.Client.Acquire(ctx, key)
	if err != nil {
		return err
	}
	begin()
	err = lock.Release(ctx)
	endsWithConnection := s.Client.Locker().Capabilities().EarlyFree&locker.EarlyFreeDisconnect != 0
	if endsWithConnection && (err == nil || errors.Is(err, locker.ErrLost)) {
		return locker.ErrUnavailable // the outage has freed the lock, so those results are right too
	}
	return err
}

func inspect(ctx context.Context, s Subject, key string, begin func()) error {
	begin()
	_, err := s.Client.Inspect(ctx, key)
	return err
}
