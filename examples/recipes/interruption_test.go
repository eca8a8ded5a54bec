package recipes_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/locker/locker/examples/recipes"
)

// These are the ways in which a recipe can do harm.
var (
	errPaidTwice   = errors.New("the order was paid twice")
	errWrongPayer  = errors.New("the payments do not match the interruption or the result")
	errFileMissing = errors.New("a row names a deleted file")
	errFileLeft    = errors.New("the compensation left an unpublished file")
	errNoCandidate = errors.New("the election has lost its candidate")
	errHangs       = errors.New("the program does not end")
)

// A recipe is one piece of the manual's advice, inside a small application.
type recipe struct {
	name    string
	printed passage // zero if the manual only links to it
	steps   []step
	program program
	check   func(*scene) error // judges the data once everything has ended

	// If harm is set, old is a plausible form of the recipe that does that harm in the given scene.
	old        program
	harm       error
	harmAt     step
	harmedWhen interruption
}

// A passage is the first Go code that follows a text in a page. The recipe's file must contain it.
type passage struct{ page, after, file string }

var (
	plainSteps   = []step{waiting, connecting, beginning, reading, writing, working, committing, committed}
	guardedSteps = append([]step{guarding}, plainSteps...)
)

var manual = []recipe{
	{
		name:    "transaction",
		printed: passage{page: "guide.md", after: "## Transactions", file: "guard.go"},
		steps:   guardedSteps,
		program: payInTransaction(recipes.Update),
		check:   (*scene).checkPayments,
	},
	{
		name:    "unguarded transaction",
		steps:   plainSteps,
		program: payInTransaction(recipes.Transact),
		check:   (*scene).checkUnguardedPayments,
		old:     payInTransaction(transactWithCancelableCommit),
		harm:    errPaidTwice, harmAt: committing, harmedWhen: callerHangsUp,
	},
	{
		name:    "guard",
		printed: passage{page: "guide.md", after: "With pgx,", file: "guard.go"},
		steps:   guardedSteps,
		program: payUnderGuard,
		check:   (*scene).checkPayments,
	},
	{
		name:    "compensation",
		printed: passage{page: "guide.md", after: "## Compensation", file: "compensation.go"},
		steps:   append([]step{uploaded}, guardedSteps...),
		program: publishReceipt(recipes.Export),
		check:   (*scene).checkReceipt,
		old:     publishReceipt(exportAndAlwaysRemove),
		harm:    errFileMissing, harmAt: committed, harmedWhen: lockIsLost,
	},
	{
		name:    "election",
		printed: passage{page: "services.md", after: "## Leader election", file: "election.go"},
		steps:   guardedSteps,
		program: payAsLeader(recipes.Campaign),
		check:   (*scene).checkCandidacy,
		old:     payAsLeader(campaignOnce),
		harm:    errNoCandidate, harmAt: writing, harmedWhen: connectionBreaks,
	},
	{
		name:    "shutdown",
		printed: passage{page: "guide.md", after: "**Give `Shutdown` a limit", file: "shutdown.go"},
		steps:   guardedSteps,
		program: payAndShutDown(recipes.ShutDownAfter),
		check:   (*scene).checkPayments,
		old:     payAndShutDown(shutDownWithoutLimit),
		harm:    errHangs, harmAt: working, harmedWhen: workPanics,
	},
}

// A trial is one program with one interruption.
type trial struct {
	name    string
	program program
	check   func(*scene) error
	at      step
	how     interruption
	want    error
}

// trials returns every combination. Those that take longest come first.
func trials() []trial {
	var slow, quick []trial
	for _, r := range manual {
		if r.harm != nil {
			slow = append(slow, trial{name: "old " + r.name, program: r.old, check: r.check, at: r.harmAt, how: r.harmedWhen, want: r.harm})
		}
		for _, at := range r.steps {
			for _, how := range at.interruptions() {
				next := trial{name: r.name, program: r.program, check: r.check, at: at, how: how}
				if how == databaseFreezes {
					slow = append(slow, next)
				} else {
					quick = append(quick, next)
				}
			}
		}
	}
	return append(slow, quick...)
}

// TestInterruptions interrupts each recipe in every way at every step, while another host competes
// for the same order. Transfers among several keys come first.
func TestInterruptions(t *testing.T) {
	t.Run("transfers", testTransfers)
	servers := startServers(t)
	// Many scenes wait for a recipe's timeout, and t.Parallel would run only a few at once.
	var scenes sync.WaitGroup
	starting := make(chan struct{}, 8) // so that no scene uses up a timeout before its interruption
	for _, trial := range trials() {
		starting <- struct{}{}
		started := sync.OnceFunc(func() { <-starting })
		scenes.Go(func() {
			defer started()
			t.Run(fmt.Sprint(trial.name, "/", trial.at, "/", trial.how), func(t *testing.T) {
				s := newScene(t, servers, trial.at, trial.how)
				context.AfterFunc(s.interrupted, started)
				err := s.play(trial.program)
				if err == nil {
					err = trial.check(s)
				}
				if !errors.Is(err, trial.want) {
					t.Errorf("got %v, want %v", err, trial.want)
				}
			})
		})
	}
	scenes.Wait()
}

// TestManualPrintsTheRecipes ties the manual to the code that TestInterruptions runs.
func TestManualPrintsTheRecipes(t *testing.T) {
	read := func(file string) string {
		text, err := os.ReadFile(file)
		must(t, err)
		return strings.ReplaceAll(string(text), "\t", "")
	}
	for _, r := range manual {
		if r.printed == (passage{}) {
			continue
		}
		_, code, _ := strings.Cut(read("../../docs/"+r.printed.page), r.printed.after)
		_, code, _ = strings.Cut(code, "```go")
		code, _, found := strings.Cut(code, "```")
		if !found || !strings.Contains(read(r.printed.file), code) {
			t.Errorf("%+v: the file lacks the printed code:%s", r.printed, code)
		}
	}
}

// checkPayments wants one payment, by a host that could have made it.
func (s *scene) checkPayments() error {
	payers := s.payers()
	if len(payers) > 1 {
		return errPaidTwice
	}
	paid := slices.Contains(payers, firstHost)
	reportedSuccess := s.result == nil
	if len(payers) == 0 || reportedSuccess && !paid || s.at.beforeCommit() && paid {
		return fmt.Errorf("%w: paid by %v; the first host reported success: %t", errWrongPayer, payers, reportedSuccess)
	}
	return nil
}

// checkUnguardedPayments allows a second payment where the guide says that only a guard prevents it.
func (s *scene) checkUnguardedPayments() error {
	err := s.checkPayments()
	commitIsLate := s.at == committing && slices.Contains([]interruption{lockIsLost, connectionBreaks, databaseFreezes}, s.how)
	callerWasTold := s.result != nil
	if commitIsLate && callerWasTold && errors.Is(err, errPaidTwice) {
		return nil
	}
	return err
}

// checkReceipt wants the first host's file to exist if its payment does.
func (s *scene) checkReceipt() error {
	files, err := os.ReadDir(s.dir)
	must(s.t, err)
	if len(files) == 0 && slices.Contains(s.payers(), firstHost) {
		return errFileMissing
	}
	if len(files) > 0 && s.at == uploaded && s.how == lockIsLost {
		return errFileLeft
	}
	return s.checkPayments()
}

// checkCandidacy wants a host that was not told to stop to have led again, and the order to be paid once.
func (s *scene) checkCandidacy() error {
	mayStop := s.how == callerHangsUp || s.how == signalArrives || s.how == workPanics
	if !mayStop && (s.recovered.Err() == nil || !errors.Is(s.result, context.Canceled)) {
		return errNoCandidate
	}
	if payers := s.payers(); len(payers) != 1 {
		return fmt.Errorf("%w: paid by %v", errWrongPayer, payers)
	}
	return nil
}
