//go:build unix

package jobfaults

import (
	"database/sql"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/locker/locker/internal/test/servertest"
)

var seed = flag.Uint64("seed", 1, "chooses the faults and their delays, though not the timing of the workers")

const ttl = 300 * time.Millisecond

// crew is three worker processes and what they have reported.
type crew struct {
	t       *testing.T
	setup   setup
	db      *sql.DB // nil if the workers import nothing
	workers [3]*worker
	working chan int // receives the index of a worker whose work begins
	running sync.WaitGroup

	mu      sync.Mutex
	history history
}

type worker struct {
	cmd    *exec.Cmd
	stdin  io.Writer
	exited chan struct{}
}

var must = servertest.Must

func (c *crew) reported() history {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.history)
}

// start starts worker i at the last period that succeeded, which it must skip.
func (c *crew) start(i int) {
	s := c.setup
	s.Period = max(c.reported().lastPeriod(), 1)
	text, err := json.Marshal(s)
	must(c.t, err)
	w := &worker{cmd: exec.Command(os.Args[0]), exited: make(chan struct{})}
	w.cmd.Env, w.cmd.Stderr = append(os.Environ(), workerVariable+"="+string(text)), os.Stderr
	w.stdin, err = w.cmd.StdinPipe()
	must(c.t, err)
	stdout, err := w.cmd.StdoutPipe()
	must(c.t, err)
	must(c.t, w.cmd.Start())
	c.workers[i] = w
	c.running.Go(func() {
		defer close(w.exited)
		for lines := json.NewDecoder(stdout); ; {
			var e event
			if lines.Decode(&e) != nil {
				_ = w.cmd.Wait() // workers end by SIGKILL
				return
			}
			c.mu.Lock()
			c.history = append(c.history, e)
			c.mu.Unlock()
			if e.Kind == began {
				select {
				case c.working <- i:
				default:
				}
			}
		}
	})
}

func (c *crew) startAll() {
	for i := range c.workers {
		c.start(i)
	}
}

// stop kills the workers and waits for all that they have reported.
func (c *crew) stop() {
	for _, w := range c.workers {
		if w != nil {
			_ = w.cmd.Process.Kill()
		}
	}
	c.running.Wait()
}

// awaitWork returns the index of the next worker whose work begins.
func (c *crew) awaitWork() int {
	select {
	case i := <-c.working:
		return i
	case <-time.After(time.Minute):
		c.t.Fatal("no work has begun for a minute")
		return 0
	}
}

// inject kills, pauses or partitions the worker that has the lock, at some point of its run.
func (c *crew) inject(rng *rand.Rand) {
	i := c.awaitWork()
	w := c.workers[i]
	time.Sleep(time.Duration(rng.Int64N(int64(80 * time.Millisecond))))
	length := c.setup.TTL/2 + time.Duration(rng.Int64N(int64(2*c.setup.TTL)))
	switch rng.IntN(3) {
	case 0:
		must(c.t, w.cmd.Process.Kill())
		<-w.exited
		c.start(i)
	case 1:
		must(c.t, w.cmd.Process.Signal(syscall.SIGSTOP))
		c.running.Go(func() {
			time.Sleep(length)
			_ = w.cmd.Process.Signal(syscall.SIGCONT) // it may have been killed meanwhile
		})
	case 2:
		_, err := fmt.Fprintln(w.stdin, length)
		must(c.t, err)
	}
}

// run injects faults, lets one more period succeed, and returns the violations. If want is not nil,
// it returns as soon as that violation has occurred.
func run(t *testing.T, s setup, faults int, want error) error {
	c := &crew{t: t, setup: s, working: make(chan int)}
	defer c.stop()
	if s.Database != "" {
		var err error
		c.db, err = sql.Open("pgx", s.Database)
		must(t, err)
		defer c.db.Close()
		_, err = c.db.Exec(`CREATE TABLE imported (period int, n int)`)
		must(t, err)
	}
	c.startAll()
	rng := rand.New(rand.NewPCG(*seed, 0))
	for range faults {
		c.inject(rng)
		if want != nil && errors.Is(c.violations(), want) {
			// A late report can withdraw a violation, so only the history of a stopped crew counts.
			c.stop()
			if err := c.violations(); errors.Is(err, want) {
				return err
			}
			c.startAll()
		}
	}
	for last := c.reported().lastPeriod(); c.reported().lastPeriod() == last; {
		c.awaitWork()
	}
	c.stop()
	h := c.reported()
	t.Logf("seed %d: %d runs, %d recoveries, %d periods", *seed, len(h.of(began)), len(h.of(recovered)), h.lastPeriod())
	if want == nil && len(h.of(recovered)) == 0 {
		t.Error("no fault interrupted a run")
	}
	return c.violations()
}

func (c *crew) violations() error {
	h := c.reported()
	if c.db == nil {
		return h.check()
	}
	return errors.Join(h.check(), checkRows(c.t.Context(), c.db, h.lastPeriod()))
}

// postgres returns a setup that imports into a new server, with the lock and the record in it too.
func postgres(t *testing.T, variant string) setup {
	url := servertest.Postgres(t, servertest.PostgresOptions{Private: true}).URL
	return setup{URL: strings.Replace(url, "://", variant+"://", 1), Database: url, TTL: ttl}
}

func files(t *testing.T) setup { return setup{URL: "file://" + t.TempDir(), TTL: ttl} }

func TestInvariantsHold(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	for _, tc := range []struct {
		name   string
		faults int
		setup  func(*testing.T) setup
	}{
		{"postgres-table", 200, func(t *testing.T) setup { return postgres(t, "+table") }},
		{"postgres", 100, func(t *testing.T) setup { return postgres(t, "") }},
		{"redis", 30, func(t *testing.T) setup {
			return setup{URL: servertest.Redis(t, servertest.RedisOptions{Private: true}).URL, TTL: ttl}
		}},
		{"etcd", 15, func(t *testing.T) setup {
			return setup{URL: servertest.Etcd(t, servertest.EtcdOptions{Private: true}).URL, TTL: 2 * time.Second}
		}},
		{"mariadb", 30, func(t *testing.T) setup {
			return setup{URL: servertest.MariaDB(t, servertest.MariaDBOptions{}).URL, TTL: ttl}
		}},
		{"file", 30, files},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			must(t, run(t, tc.setup(t), tc.faults, nil))
		})
	}
}

func TestPlantedBugsAreCaught(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	for bug, want := range map[bug]error{savesAfterCommit: errRows, forgetsStart: errUnrecovered, forgetsSuccess: errRepeated} {
		t.Run(string(bug), func(t *testing.T) {
			t.Parallel()
			s := files(t)
			if bug == savesAfterCommit {
				s = postgres(t, "+table")
			}
			s.Bug = bug
			if err := run(t, s, 200, want); !errors.Is(err, want) {
				t.Errorf("got %v, want %q", err, want)
			}
		})
	}
}
