// Package servertest runs real servers for this repository's tests and benchmarks, and has the
// helpers that those tests share. A private server is started from a program in PATH, and can be
// paused, crashed and restarted. An external server is named by an environment variable:
//
//	LOCKER_TEST_REDIS=redis://…        use this server instead of a private one
//	LOCKER_TEST_ETCD=etcd://…          the same
//	LOCKER_TEST_POSTGRES=postgres://…  the same
//	LOCKER_TEST_REQUIRE=redis,etcd,…   fail instead of skipping if one of these is missing
//
// A private server listens only on 127.0.0.1 and uses a temporary directory. Its processes and files
// are removed when the test ends, even if the program is killed (see guard). That needs a POSIX shell.
//
// This package imports no driver. The tests of every backend import it, and "go mod tidy" downloads
// what those tests need into a user's module. So a test that starts PostgreSQL must import pgtest or
// pgx's stdlib, and one that starts a Sentinel group or a Redis Cluster must import redistest.
package servertest

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// ErrMissing means that a server's program is not installed.
var ErrMissing = errors.New("not installed")

// startTimeout limits each start and clean shutdown of a server. On a busy machine, kube-apiserver
// takes half a minute to start.
const startTimeout = 90 * time.Second

// Server is one server. It is safe for concurrent use.
type Server struct {
	URL    string      // for locker.Open
	Addr   string      // host:port
	Peer   string      // the address that other servers use, if it is not Addr
	Socket string      // path of its Unix socket, if any
	TLS    *tls.Config // client configuration; nil without TLS

	kind    kind
	port    int
	guard   *guard // nil unless this package started the process
	remote  Remote // nil unless a Remote runs the server
	command []string

	mu      sync.Mutex
	current *process // the latest process; nil if it never ran
	paused  bool
	stopped bool
}

// kind describes how to run one type of server.
type kind struct {
	name string // as in LOCKER_TEST_REQUIRE
	// prepare writes the server's files and returns its command line. The directory has an empty
	// subdirectory "data".
	prepare func(folder string, port int) ([]string, error)
	// ready returns nil once this server, and not another process on its port, serves clients.
	ready func(ctx context.Context, folder string) error

	account  *credential    // the user to run as; nil for the current user
	family   bool           // the server starts child processes
	shutdown syscall.Signal // the signal for a clean shutdown; 0 means SIGTERM
}

// start starts a private server on a free port and waits until it is ready.
func start(ctx context.Context, k kind) (*Server, error) {
	const tries = 10
	for try := 1; ; try++ {
		port, err := FreePort(ctx)
		if err != nil {
			return nil, fmt.Errorf("servertest: start %s: %w", k.name, err)
		}
		s := &Server{kind: k, port: port, Addr: net.JoinHostPort("127.0.0.1", strconv.Itoa(port))}
		if s.guard, err = newGuard(k.name); err != nil {
			return nil, fmt.Errorf("servertest: start %s: %w", k.name, err)
		}
		if s.guard.account = k.account; k.account != nil {
			err = os.Chown(s.guard.folder, int(k.account.Uid), int(k.account.Gid))
		}
		if err == nil {
			err = s.prepare()
		}
		if err == nil {
			err = s.launch(ctx)
		}
		if err == nil {
			return s, nil
		}
		retry := s.current != nil && s.current.ended() && wasTaken(ctx, port, err) && try < tries
		if err = errors.Join(s.fail("start", err), s.Stop()); !retry {
			return nil, err
		}
	}
}

// FreePort returns a free port below the ephemeral range. While a server is down, any outgoing
// connection could take an ephemeral port, even one to that server, which then connects to itself.
// Ports are tried in sequence, because a chosen port stays free until its server listens.
func FreePort(ctx context.Context) (int, error) {
	const first, last = 20000, 32767
	for range 100 {
		if port := first + int((firstPort()+nextPort.Add(1))%(last-first+1)); isFree(ctx, port) {
			return port, nil
		}
	}
	return 0, fmt.Errorf("found no free port between %d and %d", first, last)
}

var (
	nextPort  atomic.Uint32
	firstPort = sync.OnceValue(func() uint32 { return rand.Uint32N(1 << 20) }) // so that programs use different ranges
)

func isFree(ctx context.Context, port int) bool {
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(port)))
	return err == nil && l.Close() == nil
}

// wasTaken reports whether a server failed to start because another process had its port. The port
// may be free again, because a forked process keeps a copy of isFree's listener only until it execs.
func wasTaken(ctx context.Context, port int, err error) bool {
	return strings.Contains(strings.ToLower(err.Error()), "address already in use") || !isFree(ctx, port)
}

// prepare creates an empty data directory and the server's other files.
func (s *Server) prepare() error {
	data := filepath.Join(s.guard.folder, "data")
	if _, err := os.Stat(data); err == nil {
		if out, err := exec.CommandContext(context.Background(), "sh", "-c", dataRemoverScript, "sh", s.guard.folder).CombinedOutput(); err != nil {
			return fmt.Errorf("remove the data: %w: %s", err, out)
		}
	}
	if err := os.Mkdir(data, 0o755); err != nil {
		return err
	}
	if a := s.guard.account; a != nil {
		if err := os.Chown(data, int(a.Uid), int(a.Gid)); err != nil {
			return err
		}
	}
	var err error
	s.command, err = s.kind.prepare(s.guard.folder, s.port)
	return err
}

// errNoDriver means that the test binary lacks the driver that would find out whether a server is ready.
var errNoDriver = errors.New("no driver")

// launch starts the server's process and waits until it is ready.
func (s *Server) launch(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	run, err := s.guard.start(s.command)
	if err != nil {
		return err
	}
	s.current, s.paused = run, false
	if run.family = s.kind.family; s.kind.shutdown != 0 {
		run.shutdown = s.kind.shutdown
	}
	tick := time.NewTicker(2 * time.Millisecond)
	defer tick.Stop()
	for {
		ready := s.kind.ready(ctx, s.guard.folder)
		if ready == nil || errors.Is(ready, errNoDriver) {
			return ready
		}
		select {
		case <-run.done:
			return fmt.Errorf("it ended (%v); its log:\n%s", run.cmd.ProcessState, s.Log())
		case <-ctx.Done():
			return fmt.Errorf("%w: %w; its log:\n%s", context.Cause(ctx), ready, s.Log())
		case <-tick.C:
		}
	}
}

// Private reports whether the test controls the server, and so can pause, crash and restart it.
func (s *Server) Private() bool { return s.guard != nil || s.remote != nil }

// Pause suspends the server. Its connections stay open, but it sends no replies until Resume.
func (s *Server) Pause(ctx context.Context) error {
	return s.do(ctx, "pause", Remote.Pause, func(run *process) error {
		if s.paused {
			return nil
		}
		err := run.pause()
		s.paused = err == nil
		return err
	})
}

// Resume continues a paused server.
func (s *Server) Resume(ctx context.Context) error {
	return s.do(ctx, "resume", Remote.Resume, func(run *process) error {
		s.paused = false
		return run.resume()
	})
}

// Crash kills the server with SIGKILL, and starts it again with its data.
func (s *Server) Crash(ctx context.Context) error {
	return s.do(ctx, "crash", Remote.Crash, func(run *process) error {
		if err := run.kill(); err != nil {
			return err
		}
		return s.launch(ctx)
	})
}

// Wipe kills the server with SIGKILL, and starts it again without any data.
func (s *Server) Wipe(ctx context.Context) error {
	return s.do(ctx, "wipe", Remote.Wipe, func(run *process) error {
		if err := run.kill(); err != nil {
			return err
		}
		if err := s.prepare(); err != nil {
			return err
		}
		return s.launch(ctx)
	})
}

// Restart shuts the server down cleanly, and starts it again with its data.
func (s *Server) Restart(ctx context.Context) error {
	return s.do(ctx, "restart", Remote.Restart, func(run *process) error {
		stopCtx, cancel := context.WithTimeout(ctx, startTimeout)
		defer cancel()
		if err := run.stop(stopCtx); err != nil {
			return err
		}
		return s.launch(ctx)
	})
}

// Shutdown shuts a local server down cleanly; it stays down until Start.
func (s *Server) Shutdown(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	remotely := func(Remote, context.Context) error { return errors.ErrUnsupported }
	return s.do(ctx, "shut down", remotely, func(run *process) error { return run.stop(ctx) })
}

// Kill kills the server with SIGKILL; it stays down until Start.
func (s *Server) Kill(ctx context.Context) error {
	return s.do(ctx, "kill", Remote.Kill, (*process).kill)
}

// Start restarts a server that was killed or has exited, with its data.
func (s *Server) Start(ctx context.Context) error {
	return s.do(ctx, "start", Remote.Start, func(run *process) error {
		if !run.ended() {
			return errors.New("it is running")
		}
		return s.launch(ctx)
	})
}

// do runs an operation that needs a private server. It fails after Stop.
func (s *Server) do(ctx context.Context, op string, remotely func(Remote, context.Context) error, action func(*process) error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	var err error
	switch {
	case !s.Private():
		err = fmt.Errorf("it is not ours: unset LOCKER_TEST_%s to get a private one: %w", strings.ToUpper(s.kind.name), errors.ErrUnsupported)
	case s.stopped:
		err = errors.New("it was stopped")
	case ctx.Err() != nil:
		err = ctx.Err()
	case s.remote != nil:
		err = remotely(s.remote, ctx)
	default:
		err = action(s.current)
	}
	if err != nil {
		return s.fail(op, err)
	}
	return nil
}

func (s *Server) fail(op string, err error) error {
	return fmt.Errorf("servertest: %s the %s server at %s: %w", op, s.kind.name, s.Addr, err)
}

// Log returns the last lines of a private server's log.
func (s *Server) Log() string {
	switch {
	case !s.Private():
		return ""
	case s.remote != nil:
		return logTail([]byte(s.remote.Log()))
	}
	log, err := os.ReadFile(s.guard.logFile())
	if err != nil {
		return err.Error()
	}
	return logTail(log)
}

// LogFile returns the path of the server's log, which Stop removes, or "" if it has no local log.
func (s *Server) LogFile() string {
	if !s.Private() || s.remote != nil {
		return ""
	}
	return s.guard.logFile()
}

func logTail(log []byte) string {
	const most = 2000
	if len(log) > most {
		log = log[len(log)-most:]
	}
	return string(bytes.TrimSpace(log))
}

// Stop shuts the server down and removes its directory. It does nothing if the server is external or
// already stopped.
func (s *Server) Stop() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.Private() || s.stopped {
		return nil
	}
	s.stopped = true
	if s.remote != nil {
		if err := s.remote.Stop(); err != nil {
			return s.fail("stop", err)
		}
		return nil
	}
	err := s.guard.close()
	if s.current != nil {
		<-s.current.done
	}
	if err != nil {
		return s.fail("stop", err)
	}
	return nil
}

// lookPath returns the first of the programs that is installed, or an error that says what to
// install.
func lookPath(install string, programs ...string) (string, error) {
	for _, program := range programs {
		if path, err := exec.LookPath(program); err == nil {
			return path, nil
		}
	}
	return "", fmt.Errorf("servertest: %s: %w (%s)", strings.Join(programs, " or "), ErrMissing, install)
}
