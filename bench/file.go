package main

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	_ "github.com/locker/locker/filebackend"
)

// fileSystem is a folder, in memory where the system has that: on a disk steps wait for its journal.
var fileSystem = system{
	name: "file",
	start: func(context.Context) (string, func() error, error) {
		folder, err := os.MkdirTemp("/dev/shm", "locker-bench-")
		if err != nil {
			folder, err = os.MkdirTemp("", "locker-bench-")
		}
		return "file://" + folder, func() error { return os.RemoveAll(folder) }, err
	},
	watch: func(context.Context, string) (monitor, error) { return nobody{}, nil },
	local: true,
	peers: []peer{
		{name: ours, open: openLocker},
		{name: "flock(2)", open: openFlock, mute: true},
	},
	reports:   []string{uncontended.name, goroutines.name, memory.name, uniqueKeys.name},
	scenarios: []scenario{uncontended, goroutines, memory, uniqueKeys, command},
}

var command = scenario{
	name: "command", title: "locker run --key true -- true",
	figures: []figure{{"median time added to true", "ms", true}},
	alone:   true, run: runCommand,
}

// runCommand measures the command as a plain go install builds it.
func runCommand(ctx context.Context, b *bench, _ peer) ([]float64, error) {
	dir, err := os.MkdirTemp("", "locker-bench-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	program := filepath.Join(dir, "locker")
	build := exec.CommandContext(ctx, "go", "build", "-C", "..", "-buildvcs=false", "-o", program, "./cmd/locker")
	if out, err := build.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("building the command from the parent directory: %w: %s", err, out)
	}
	measure := func(name string, args ...string) (time.Duration, error) {
		return medianTime(b.short(time.Second), func() error { return exec.CommandContext(ctx, name, args...).Run() })
	}
	bare, err := measure("true")
	if err != nil {
		return nil, err
	}
	locked, err := measure(program, "run", "--url", b.url, "--key", "true", "--", "true")
	return []float64{milliseconds(locked - bare)}, err
}

// nobody is the monitor of what has no server.
type nobody struct{}

func (nobody) connections(context.Context) (int, error) { return 0, nil }
func (nobody) commands(ctx context.Context, span time.Duration) (int64, error) {
	settle(ctx, span)
	return 0, ctx.Err()
}
func (nobody) version(context.Context) (string, error) { return "on Linux", nil }
func (nobody) close() error                            { return nil }

// flocks is what programs write by hand: a file for each lock, whose flock(2) the kernel gives to whoever comes first. There is
// neither a TTL nor a token.
type flocks string

func openFlock(_ context.Context, rawURL string, _ time.Duration) (client, error) {
	folder := filepath.Join(rawURL[len("file://"):], "bare")
	return flocks(folder), os.MkdirAll(folder, 0o700)
}

func (f flocks) lock(ctx context.Context, key string) (held, error) {
	hash := fnv.New64a()
	_, _ = hash.Write([]byte(key))
	file, err := os.OpenFile(filepath.Join(string(f), fmt.Sprintf("%x", hash.Sum64())), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return held{}, err
	}
	if err = flock(file, syscall.LOCK_EX|syscall.LOCK_NB); errors.Is(err, syscall.EWOULDBLOCK) {
		got := make(chan error, 1)
		go func() { got <- flock(file, syscall.LOCK_EX) }() // the call does not end with ctx
		select {
		case err = <-got:
		case <-ctx.Done():
			go func() { _, _ = <-got, file.Close() }()
			return held{}, ctx.Err()
		}
	}
	if err != nil {
		return held{}, errors.Join(err, file.Close())
	}
	return held{unlock: file.Close}, nil
}

func flock(file *os.File, how int) error {
	for {
		if err := syscall.Flock(int(file.Fd()), how); !errors.Is(err, syscall.EINTR) {
			return err
		}
	}
}

func (flocks) close() error { return nil }
