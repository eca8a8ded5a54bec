// Command containers builds server images and runs this directory's tests against them. Containers
// let the tests cover many server versions and partition the network between servers. It needs
// Docker.
//
//	go run . images [redis:7.0 ...]  build images from Debian packages and Go modules
//	go run . images usual            pull the tests' default images, or build substitutes
//	go run . matrix [redis:7.0 ...]  test each version and update docs/tested-versions.md
//
// The versions are listed in versions.go. The default is all of them.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "containers:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	go onceOrphaned(stop)
	switch {
	case len(args) > 0 && args[0] == "images":
		return makeImages(ctx, args[1:])
	case len(args) > 0 && args[0] == "matrix":
		return runMatrix(ctx, args[1:])
	}
	return errors.New("usage: go run . images|matrix [version…]")
}

// onceOrphaned calls end when the parent process exits, because go run and go test do not forward
// SIGTERM.
func onceOrphaned(end func()) {
	for parent := os.Getppid(); os.Getppid() == parent; time.Sleep(time.Second) { //nolint:forbidigo // it ends with the process
	}
	end()
}
