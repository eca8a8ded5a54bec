package main

import (
	"encoding/json"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"github.com/locker/locker/internal/test/servertest"
)

// asCommand makes the test binary the command.
const asCommand = "LOCKER_TEST_AS_COMMAND"

func TestMain(m *testing.M) {
	if os.Getenv(asCommand) != "" {
		main()
	}
	if err := servertest.IsolateAWS(); err != nil {
		log.Fatal(err)
	}
	m.Run()
}

// output runs a program, and ends the test unless it succeeds.
func output(t *testing.T, env []string, program string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Env = append(os.Environ(), env...)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", cmd, err, out)
	}
	return string(out)
}

func TestRun(t *testing.T) {
	servertest.Long(t)
	bucket := servertest.S3(t).URL
	got := output(t, []string{asCommand + "=1"}, os.Args[0], "run", "--url", bucket, "--key", "deploy", "--", os.Args[0], "show", "--url", bucket, "--json")
	var held []struct{ Key string }
	if err := json.Unmarshal([]byte(got), &held); err != nil || len(held) != 1 || held[0].Key != "deploy" {
		t.Errorf("the job printed %q, want its own lock", got)
	}
}

// Docker kills a container ten seconds after SIGTERM.
func TestSignalLimitsTheRecordAndTheRelease(t *testing.T) {
	servertest.Long(t)
	server := servertest.S3(t)
	run := exec.CommandContext(t.Context(), os.Args[0], "run", "--url", server.URL, "--key", "k", "--record", "--ttl", "1m",
		"-c", "echo; exec sleep 60")
	run.Env = append(os.Environ(), asCommand+"=1")
	var said strings.Builder
	run.Stderr = &said
	stdout, err := run.StdoutPipe()
	servertest.Must(t, err)
	servertest.Must(t, run.Start())
	_, err = stdout.Read(make([]byte, 1)) // the job has begun
	servertest.Must(t, err)

	servertest.Must(t, server.Pause(t.Context()))
	defer func() { servertest.Must(t, server.Resume(t.Context())) }()
	servertest.Must(t, run.Process.Signal(syscall.SIGTERM))
	defer time.AfterFunc(10*time.Second, func() { _ = run.Process.Kill() }).Stop()
	err = run.Wait()
	status, _ := run.ProcessState.Sys().(syscall.WaitStatus)
	if status.Signal() != syscall.SIGTERM || !strings.Contains(said.String(), "release not confirmed") {
		t.Errorf("got %v and %q, want an exit in time that reports the release", err, said.String())
	}
}

func TestCheck(t *testing.T) {
	servertest.Long(t)
	server := servertest.S3(t)
	var reads, writes atomic.Int32
	proxy := &httputil.ReverseProxy{
		Transport: &http.Transport{MaxIdleConnsPerHost: 256},
		ErrorLog:  log.New(io.Discard, "", 0),
		Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(&url.URL{Scheme: "http", Host: server.Addr})
			r.Out.Host = r.In.Host // it is signed
			if r.In.Method == http.MethodPut {
				writes.Add(1)
			} else {
				reads.Add(1)
			}
		},
	}
	meter := httptest.NewServer(proxy)
	defer meter.Close()

	check := exec.CommandContext(t.Context(), os.Args[0], "check", "s3://test?endpoint="+meter.URL)
	check.Env = append(os.Environ(), asCommand+"=1", "CI=true")
	servertest.RunCheck(t, check, func() bool { return writes.Load() > 500 })
	t.Logf("%d PUTs and %d other requests", writes.Load(), reads.Load())
	cfg, err := config.LoadDefaultConfig(t.Context(), config.WithRegion("us-east-1"), config.WithBaseEndpoint("http://"+server.Addr))
	servertest.Must(t, err)
	left, err := s3.NewFromConfig(cfg).ListObjectsV2(t.Context(), &s3.ListObjectsV2Input{Bucket: new("test")})
	servertest.Must(t, err)
	if n := len(left.Contents); n > 1+servertest.CheckStragglers() {
		t.Errorf("check left %d objects, want only the probe", n)
	}
}

// go install refuses a module that replaces or excludes another, and builds with the core that go.mod names.
func TestInstallable(t *testing.T) {
	const core = "github.com/locker/locker"
	var module struct {
		Require          []struct{ Path, Version string }
		Replace, Exclude []json.RawMessage
	}
	servertest.Must(t, json.Unmarshal([]byte(output(t, nil, "go", "mod", "edit", "-json")), &module))
	if len(module.Replace)+len(module.Exclude) > 0 {
		t.Fatal("go.mod has a replace or exclude directive: move it to go.work")
	}

	servertest.Long(t)
	var commit string
	for _, r := range module.Require {
		if r.Path == core {
			commit = r.Version[strings.LastIndex(r.Version, "-")+1:]
		}
	}
	dir := t.TempDir()
	archive, source, work := filepath.Join(dir, "core.tar"), filepath.Join(dir, "core"), filepath.Join(dir, "go.work")
	if out, err := exec.CommandContext(t.Context(), "git", "-C", "../../..", "archive", "-o", archive, commit).CombinedOutput(); err != nil {
		servertest.Skip(t, "history", string(out))
	}
	servertest.Must(t, os.Mkdir(source, 0o700))
	output(t, nil, "tar", "-xf", archive, "-C", source)
	env := []string{"GOWORK=" + work}
	output(t, env, "go", "work", "init", "../..")
	output(t, env, "go", "work", "edit", "-replace", core+"="+source)
	output(t, env, "go", "build", "-race", "-buildvcs=false", "-o", os.DevNull, ".") // the tests have cached the race objects
}
