package main

import (
	"bufio"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/containerd/errdefs"
	"github.com/moby/moby/client"
	"github.com/testcontainers/testcontainers-go"
	"github.com/testcontainers/testcontainers-go/log"
	"github.com/testcontainers/testcontainers-go/network"

	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/etcdtest"
	"github.com/locker/locker/internal/test/servertest/pgtest"
	"github.com/locker/locker/internal/test/servertest/redistest"
)

// guardOf makes a copy of this program the guard of that session, which it outlives. It reads from a pipe that only the
// session's program holds open, and at its end removes all that the session has left: a killed program cannot do that by itself.
const guardOf = "LOCKER_CONTAINERS_GUARD"

// childState tells a copy of this program to start servers and to wait for its death.
const childState = "LOCKER_CONTAINERS_CHILD"

func TestMain(m *testing.M) {
	redistest.Serve()
	etcdtest.Serve()
	pgtest.Serve()
	log.SetDefault(log.NewNoopLogger()) // the errors tell enough
	// Its reaper is an image more that must be had, and waits for a time-out where the guard sees an end.
	err := os.Setenv("TESTCONTAINERS_RYUK_DISABLED", "true")
	if guarded := os.Getenv(guardOf); guarded != "" && err == nil {
		err = guard(guarded)
	} else if state := os.Getenv(childState); state != "" && err == nil {
		err = child(state)
	} else if err == nil {
		go onceOrphaned(func() { os.Exit(1) })
		code := m.Run()
		if err = stopGuard(); err == nil {
			os.Exit(code)
		}
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

// theGuard is that of this program, and the pipe it reads from.
var theGuard struct {
	cmd   *exec.Cmd
	alive io.WriteCloser
}

// startGuard starts the guard in a process group of its own, so that it outlives what ends this program's.
func startGuard() error {
	cmd := exec.CommandContext(context.Background(), os.Args[0])
	cmd.Env = append(os.Environ(), guardOf+"="+session, childState+"=")
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	var err error
	if theGuard.alive, err = cmd.StdinPipe(); err != nil {
		return err
	}
	theGuard.cmd = cmd
	return cmd.Start()
}

// stopGuard takes the same way as a death of this program, but for its haste. What is found now is a test's mistake.
func stopGuard() error {
	if theGuard.cmd == nil {
		return nil
	}
	_, err := io.WriteString(theGuard.alive, "ended\n")
	return errors.Join(err, theGuard.alive.Close(), theGuard.cmd.Wait())
}

func guard(session string) error {
	signal.Ignore(os.Interrupt, syscall.SIGHUP, syscall.SIGTERM)
	docker, err := testcontainers.NewDockerClientWithOpts(context.Background())
	if err != nil {
		return err
	}
	early, cancel := context.WithTimeout(context.Background(), time.Minute)
	_ = removeOld(early, docker) // a later run tries again
	cancel()
	said, err := io.ReadAll(os.Stdin)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	if string(said) == "ended\n" {
		left, err := leftBy(ctx, docker, session)
		if err == nil && len(left) > 0 {
			err = fmt.Errorf("the tests have left behind: %s", strings.Join(left, ", "))
		}
		return errors.Join(err, remove(ctx, docker, session))
	}
	// What the engine was asked for in the last moment may come late.
	for quiet := time.Now(); time.Since(quiet) < 5*time.Second; pause(ctx) {
		if left, err := leftBy(ctx, docker, session); err != nil || len(left) > 0 {
			quiet = time.Now()
			_ = remove(ctx, docker, session) // what cannot be removed now is found again
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
	return nil
}

func pause(ctx context.Context) {
	timer := time.NewTimer(200 * time.Millisecond)
	defer timer.Stop()
	select {
	case <-ctx.Done():
	case <-timer.C:
	}
}

// leftBy names all that a session has made and not removed.
func leftBy(ctx context.Context, docker *testcontainers.DockerClient, session string) ([]string, error) {
	left, err := bySession(ctx, docker)
	return left[session], err
}

// bySession names all that sessions have made and not removed.
func bySession(ctx context.Context, docker *testcontainers.DockerClient) (map[string][]string, error) {
	left := map[string][]string{}
	add := func(labels map[string]string, what string) {
		left[labels[sessionLabel]] = append(left[labels[sessionLabel]], what)
	}
	filter := make(client.Filters).Add("label", sessionLabel)
	containers, err1 := docker.ContainerList(ctx, client.ContainerListOptions{All: true, Filters: filter})
	for _, c := range containers.Items {
		add(c.Labels, "container "+c.ID)
	}
	networks, err2 := docker.NetworkList(ctx, client.NetworkListOptions{Filters: filter})
	for _, n := range networks.Items {
		add(n.Labels, "network "+n.ID)
	}
	volumes, err3 := docker.VolumeList(ctx, client.VolumeListOptions{Filters: filter})
	for _, v := range volumes.Items {
		add(v.Labels, "volume "+v.Name)
	}
	return left, errors.Join(err1, err2, err3)
}

// longest is more than any run takes.
const longest = 12 * time.Hour

// removeOld removes what runs have left that were killed together with their guards, as when the container is killed in which they ran.
func removeOld(ctx context.Context, docker *testcontainers.DockerClient) error {
	left, err := bySession(ctx, docker)
	errs := []error{err}
	for session := range left {
		var began int64
		if _, err := fmt.Sscanf(session, "%d-", &began); err == nil && time.Since(time.Unix(began, 0)) > longest {
			errs = append(errs, remove(ctx, docker, session))
		}
	}
	return errors.Join(errs...)
}

// remove removes all that a session has left.
func remove(ctx context.Context, docker *testcontainers.DockerClient, session string) error {
	left, err := leftBy(ctx, docker, session)
	if err != nil {
		return err
	}
	var errs []error
	for _, one := range left {
		var err error
		switch kind, id, _ := strings.Cut(one, " "); kind {
		case "container":
			_, err = docker.ContainerRemove(ctx, id, client.ContainerRemoveOptions{Force: true, RemoveVolumes: true})
		case "network":
			_, err = docker.NetworkRemove(ctx, id, client.NetworkRemoveOptions{})
		case "volume":
			_, err = docker.VolumeRemove(ctx, id, client.VolumeRemoveOptions{Force: true})
		}
		if !errdefs.IsNotFound(err) { // a volume goes with its container
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// child starts a server on a network of its own, tells its session, and waits for its death.
func child(state string) error {
	ctx := context.Background()
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		os.Exit(1) // the test that would have killed it is dead itself
	}()
	b, server, err := start(ctx, redisRecipe(os.Getenv("LOCKER_TEST_REDIS_IMAGE")))
	if err != nil {
		return err
	}
	if _, err := network.New(ctx, network.WithLabels(labels())); err != nil {
		return err
	}
	switch state {
	case "paused":
		err = server.Pause(ctx)
	case "starting":
		fmt.Println(session)
		for err == nil {
			err = b.Wipe(ctx)
		}
	}
	if err != nil {
		return err
	}
	fmt.Println(session)
	select {}
}

// TestOldLeftovers: what a run of yesterday has left goes with the next, and what a living one has made stays.
func TestOldLeftovers(t *testing.T) {
	t.Parallel()
	docker, err := engine()
	if err != nil {
		servertest.Skip(t, "containers", err.Error())
	}
	living := newNetwork(t)
	old := fmt.Sprintf("%d-%s", time.Now().Add(-24*time.Hour).Unix(), rand.Text())
	if _, err := network.New(t.Context(), network.WithLabels(map[string]string{sessionLabel: old})); err != nil {
		t.Fatal(err)
	}
	if err := removeOld(t.Context(), docker); err != nil {
		t.Log(err) // the guard may remove the same at this moment
	}
	if left, err := leftBy(t.Context(), docker, old); err != nil || len(left) > 0 {
		t.Errorf("an old run has left %q (%v)", left, err)
	}
	if left, err := leftBy(t.Context(), docker, session); err != nil || !slices.Contains(left, "network "+living.ID) {
		t.Errorf("of a living run only %q is there (%v)", left, err)
	}
}

// TestKilledProgram kills programs that have containers, a network and volumes.
func TestKilledProgram(t *testing.T) {
	t.Parallel()
	image := imageOf(t, "redis")
	docker, err := engine()
	if err != nil {
		t.Fatal(err)
	}
	for _, state := range []string{"serving", "paused", "starting"} {
		t.Run(state, func(t *testing.T) {
			t.Parallel()
			cmd := exec.Command(os.Args[0])
			cmd.Env = append(os.Environ(), childState+"="+state, "LOCKER_TEST_REDIS_IMAGE="+image)
			out, err := cmd.StdoutPipe()
			if err != nil {
				t.Fatal(err)
			}
			cmd.Stderr = os.Stderr
			if _, err := cmd.StdinPipe(); err != nil { // open as long as this program lives
				t.Fatal(err)
			}
			if err := cmd.Start(); err != nil {
				t.Fatal(err)
			}
			line, err := bufio.NewReader(out).ReadString('\n')
			if err != nil {
				t.Fatalf("the child ended: %v", errors.Join(err, cmd.Wait()))
			}
			session := strings.TrimSpace(line)
			if left, err := leftBy(t.Context(), docker, session); err != nil || len(left) < 2 && state != "starting" || len(left) == 0 {
				t.Errorf("the search for what is left finds %q of a living program (%v)", left, err)
			}
			if err := cmd.Process.Kill(); err != nil {
				t.Fatal(err)
			}
			_ = cmd.Wait() // killed
			var left []string
			const quiet = 2 * time.Second // something may come late
			found := time.Now()
			for deadline := time.Now().Add(30 * time.Second); time.Now().Before(deadline); pause(t.Context()) {
				if left, err = leftBy(t.Context(), docker, session); err != nil || len(left) > 0 {
					found = time.Now()
				} else if time.Since(found) > quiet {
					return
				}
			}
			t.Errorf("left behind by a killed program: %q (%v)", left, err)
		})
	}
}
