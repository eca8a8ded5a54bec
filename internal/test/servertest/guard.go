package servertest

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

// guard owns a directory and the processes that use it, and removes them however this program exits.
// A program cannot clean up after its own SIGKILL, so two shells wait for its exit:
//
//   - The killer leads the process group of all servers. It reads a pipe that only this program holds
//     open, and at EOF kills the group, including itself. Unlike a saved process ID, the group's ID
//     cannot be reused while its leader is alive.
//   - The remover reads a pipe that this program and every server hold open. It therefore removes the
//     directory only when no process can write to it.
//
// A normal exit takes the same path, so every test run exercises it. The kernel's parent-death signal
// is not enough: it fires when the forking thread exits, misses grandchildren, and removes no files.
type guard struct {
	folder  string
	killer  *exec.Cmd
	remover *exec.Cmd
	alive   *os.File    // held by this program alone
	inUse   *os.File    // held by this program and by every server
	account *credential // the user to run as; nil for the current user
}

// If this program dies while a server is paused, the kernel sends SIGHUP to the orphaned process
// group. The killer must survive that.
const (
	// Some processes, such as PostgreSQL's, leave the group. Their IDs cannot be reused while their
	// parents are stopped. But the kernel's SIGHUP comes with a SIGCONT, after which a parent can
	// fork again, so repeat until none is left. Orphans are found by their working directory.
	killerScript = `trap "" HUP INT TERM; read -r line
servers=$(ps -A -o pid= -o pgid= | while read -r pid group; do [ "$group" != $$ ] || [ "$pid" = $$ ] || echo "$pid"; done)
for pass in 1 2 3 4 5 6 7 8 9; do
	kill -s STOP $servers
	children=$(ps -A -o pid= -o ppid= -o stat= | while read -r pid parent stat; do
		for s in $servers; do [ "$parent" != "$s" ] || [ "${stat#Z}" != "$stat" ] || echo "$pid"; done
	done)
	[ -n "$children" ] || break
	kill -s KILL $children
done
kill -s KILL $(ls -l /proc/[0-9]*/cwd 2>/dev/null | sed -n "s|.*/proc/\([0-9]*\)/cwd -> $1/.*|\1|p")
kill -s KILL 0`
	// A killed PostgreSQL leaks a shared memory segment, and a machine has only a few thousand.
	dataRemoverScript = `memory=$(sed -n '7s/.* //p' "$1/data/postmaster.pid" 2>/dev/null)
[ -z "$memory" ] || ipcrm -m "$memory" 2>/dev/null
rm -rf -- "$1/data"`
	removerScript = `trap "" HUP INT TERM; read -r line
` + dataRemoverScript + `
rm -rf -- "$1"`
)

// quickFolder returns the parent of the temporary directories, in memory if there is room. A busy
// disk can stall a server for seconds, which makes locks expire.
func quickFolder() string {
	const memory, enough = "/dev/shm", 4 << 30
	if _, chosen := os.LookupEnv("TMPDIR"); chosen || freeBytes(memory) < enough {
		return os.TempDir()
	}
	return memory
}

func newGuard(name string) (*guard, error) {
	if isShort() {
		return nil, fmt.Errorf("servertest: with -short, %s counts as %w", name, ErrMissing)
	}
	if err := checkPlatform(); err != nil {
		return nil, err
	}
	// Start the remover first, so that the directory never exists without one.
	g := &guard{folder: filepath.Join(quickFolder(), "locker-"+name+"-"+strings.ToLower(rand.Text()[:10]))}
	var err error
	if g.remover, g.inUse, err = startShell(removerScript, g.folder); err != nil {
		return nil, err
	}
	if g.killer, g.alive, err = startShell(killerScript, g.folder); err != nil {
		return nil, errors.Join(err, g.inUse.Close(), g.remover.Wait())
	}
	if err := os.Mkdir(g.folder, 0o755); err != nil {
		return nil, errors.Join(err, g.close())
	}
	return g, nil
}

// startShell starts a shell in its own process group, where Ctrl-C does not reach it, and returns
// the pipe that its script reads. The directory is its first argument, which also identifies it in
// ps.
func startShell(script, folder string) (*exec.Cmd, *os.File, error) {
	r, w, err := os.Pipe()
	if err != nil {
		return nil, nil, err
	}
	defer r.Close()
	cmd := exec.CommandContext(context.Background(), "sh", "-c", script, "sh", folder)
	cmd.Stdin = r
	cmd.SysProcAttr = inGroup(0, nil)
	if err := cmd.Start(); err != nil {
		return nil, nil, errors.Join(err, w.Close())
	}
	return cmd, w, nil
}

// start runs a server under the guard.
func (g *guard) start(command []string) (*process, error) {
	log, err := os.OpenFile(g.logFile(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return nil, err
	}
	defer log.Close()
	cmd := exec.CommandContext(context.Background(), command[0], command[1:]...)
	cmd.Env = append(os.Environ(), "LC_ALL=C") // on macOS, PostgreSQL does not start without a valid locale
	cmd.Dir, cmd.Stdout, cmd.Stderr = g.folder, log, log
	cmd.ExtraFiles = []*os.File{g.inUse}
	cmd.SysProcAttr = inGroup(g.killer.Process.Pid, g.account)
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	p := &process{cmd: cmd, done: make(chan struct{}), shutdown: syscall.SIGTERM}
	go func() {
		defer close(p.done)
		_ = cmd.Wait() // the result is in cmd.ProcessState
	}()
	return p, nil
}

func (g *guard) logFile() string { return filepath.Join(g.folder, "log") }

// close kills the remaining processes and removes the directory. When it returns, all have exited,
// but the goroutine that waits for a server may not have noticed yet.
func (g *guard) close() error {
	err := g.alive.Close()
	_ = g.killer.Wait() // it killed itself
	err = errors.Join(err, g.inUse.Close())
	if e := g.remover.Wait(); e != nil {
		err = errors.Join(err, fmt.Errorf("remove %s: %w", g.folder, e))
	}
	return err
}

// process is one run of a server.
type process struct {
	cmd      *exec.Cmd
	done     chan struct{}  // closed when it has exited
	family   bool           // it has child processes, which are paused and killed with it
	shutdown syscall.Signal // the signal for a clean shutdown
	paused   bool           // it is paused
}

func (p *process) ended() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// kill kills the process and waits until it has exited.
func (p *process) kill() error {
	if p.family && !p.ended() {
		// A stopped process cannot fork more children.
		if err := errors.Join(p.pause(), p.signalChildren(syscall.SIGKILL)); err != nil && !p.ended() {
			return err
		}
	}
	if err := p.cmd.Process.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	<-p.done
	return nil
}

// stop shuts the process down cleanly, after resuming it if it is paused.
func (p *process) stop(ctx context.Context) error {
	if err := p.cmd.Process.Signal(p.shutdown); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	if err := p.resume(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	again := time.NewTicker(time.Second)
	defer again.Stop()
	for {
		select {
		case <-p.done:
			return nil
		case <-again.C: // Redis ignores a shutdown request while it writes all of its data to disk
			if err := p.cmd.Process.Signal(p.shutdown); err != nil && !errors.Is(err, os.ErrProcessDone) {
				return err
			}
		case <-ctx.Done():
			return fmt.Errorf("it has not ended by itself: %w", context.Cause(ctx))
		}
	}
}

// pause suspends the process and waits until it has stopped.
func (p *process) pause() error {
	if p.paused {
		return nil // the kernel reports each stop only once
	}
	if err := p.cmd.Process.Signal(sigStop); err != nil {
		return err
	}
	if err := awaitStop(p.cmd.Process.Pid); err != nil {
		return err
	}
	p.paused = true
	return p.signalChildren(sigStop)
}

func (p *process) resume() error {
	p.paused = false
	return errors.Join(p.signalChildren(sigCont), p.cmd.Process.Signal(sigCont))
}
