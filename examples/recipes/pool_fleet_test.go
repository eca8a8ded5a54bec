//go:build unix

package recipes_test

import (
	"context"
	"database/sql"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/examples/recipes"
	"github.com/locker/locker/internal/test/servertest"
)

const (
	// These variables make TestPoolOfThreeProcesses a worker process.
	itemsVariable = "RECIPES_TEST_ITEMS"
	locksVariable = "RECIPES_TEST_LOCKS"

	workersPerProcess = 4
	itemsPerScene     = 136

	// attemptsTable has a row for each call of Process. While paused has a row, no call returns.
	attemptsTable = "CREATE TABLE attempts (id serial, item bigint, pid int); CREATE TABLE paused ()"
	repeatedItems = "(SELECT item FROM attempts GROUP BY item HAVING count(*) > 1) repeated"
)

// TestPoolOfThreeProcesses plays its scenes in order, each with new items. An item's result is the ID of the
// process that computed it.
func TestPoolOfThreeProcesses(t *testing.T) {
	if os.Getenv(itemsVariable) != "" {
		runWorkerProcess(t)
		return
	}
	for _, server := range startLockServers(t) {
		t.Run(server.name, func(t *testing.T) {
			f := &poolFleet{itemList: newItemList(t, 0), lockURL: server.url}
			f.exec(attemptsTable)
			for i := range f.processes {
				f.start(i)
			}
			f.play(0, f.restartAll)
			f.play(workersPerProcess, f.killOne)
			f.play(workersPerProcess, f.freezeOne)
			for i := range f.processes {
				f.stop(i)
			}
			f.want(0, "items WHERE result <> (SELECT pid::text FROM attempts WHERE item = items.id ORDER BY id DESC LIMIT 1)")
		})
	}
}

func runWorkerProcess(t *testing.T) {
	t.Helper()
	stopping, stop := signal.NotifyContext(t.Context(), syscall.SIGTERM)
	defer stop()
	client, err := locker.Open(stopping, os.Getenv(locksVariable), locker.WithTTL(2*fleetTTL))
	must(t, err)
	db, err := sql.Open("pgx", os.Getenv(itemsVariable))
	must(t, err)
	defer db.Close()
	db.SetMaxIdleConns(workersPerProcess)

	pool := recipes.Pool{Client: client, DB: db, Process: func(ctx context.Context, input string) (string, error) {
		ctx = context.WithoutCancel(ctx) // the worst work ignores a loss
		_, err := db.ExecContext(ctx, "INSERT INTO attempts (item, pid) VALUES ($1, $2)", input, os.Getpid())
		for paused := true; paused && err == nil; {
			time.Sleep(50 * time.Millisecond)
			err = db.QueryRowContext(ctx, "SELECT EXISTS (TABLE paused)").Scan(&paused)
		}
		return strconv.Itoa(os.Getpid()), err
	}}
	must(t, pool.Run(stopping, workersPerProcess, patience))
}

// A poolFleet is three worker processes and their items.
type poolFleet struct {
	itemList
	lockURL   string
	processes [3]*exec.Cmd
	lastID    int // of the items
}

// play adds items and runs a scene, in which the given number of items must be processed twice.
func (f *poolFleet) play(repeats int, scene func()) {
	before := f.count(repeatedItems)
	f.pause()
	f.add(f.lastID+1, f.lastID+itemsPerScene)
	f.lastID += itemsPerScene
	scene()
	f.awaitResults()
	f.want(before+repeats, repeatedItems)
}

func (f *poolFleet) restartAll() {
	for i := range f.processes {
		f.awaitBusy(i)
		f.signal(i, syscall.SIGTERM)
		f.resume()
		must(f.t, f.processes[i].Wait())
		f.pause()
		f.add(f.lastID+1, f.lastID+3*workersPerProcess) // some are left for every worker
		f.lastID += 3 * workersPerProcess
		f.start(i)
	}
	f.resume()
}

func (f *poolFleet) killOne() {
	f.awaitBusy(0)
	f.signal(0, syscall.SIGKILL)
	_ = f.processes[0].Wait() // it was killed
	f.start(0)
	f.resume()
}

// freezeOne lets a process go on only when the others have finished its items.
func (f *poolFleet) freezeOne() {
	f.awaitBusy(1)
	f.signal(1, syscall.SIGSTOP)
	f.resume()
	f.awaitResults()
	f.signal(1, syscall.SIGCONT)
}

func (f *poolFleet) pause()  { f.exec("INSERT INTO paused DEFAULT VALUES") }
func (f *poolFleet) resume() { f.exec("DELETE FROM paused") }

// awaitBusy waits until each worker of a process is in the middle of an item.
func (f *poolFleet) awaitBusy(i int) {
	running := fmt.Sprint("attempts JOIN items ON items.id = item WHERE result IS NULL AND pid = ", f.processes[i].Process.Pid)
	servertest.Eventually(f.t, "all workers are busy", func() bool { return f.count(running) == workersPerProcess })
}

func (f *poolFleet) start(i int) {
	cmd := exec.CommandContext(f.t.Context(), os.Args[0], "-test.run=^TestPoolOfThreeProcesses$")
	cmd.Env = append(os.Environ(), itemsVariable+"="+f.url, locksVariable+"="+f.lockURL)
	cmd.Stdout, cmd.Stderr = os.Stderr, os.Stderr
	must(f.t, cmd.Start())
	f.t.Cleanup(func() { _ = cmd.Wait() }) // if the test fails, its context kills the process
	f.processes[i] = cmd
}

func (f *poolFleet) stop(i int) {
	f.signal(i, syscall.SIGTERM)
	must(f.t, f.processes[i].Wait())
}

func (f *poolFleet) signal(i int, sig syscall.Signal) { must(f.t, f.processes[i].Process.Signal(sig)) }
