//go:build linux || darwin

package filebackend_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/filebackend"
	"github.com/locker/locker/internal/test/servertest"
)

func request(key string) locker.Request {
	return locker.Request{Key: key, ID: rand.Text(), TTL: time.Minute, NoWait: true, Holder: "a test"}
}

var acquire = servertest.Acquire

var must = servertest.Must

// files are the names of what is in the folder of this boot, without what belongs to no lock.
func files(t *testing.T, folder string) (names []string) {
	t.Helper()
	paths, err := filepath.Glob(filepath.Join(folder, "locker-boot-*", "*"))
	if err != nil {
		t.Fatal(err)
	}
	for _, path := range paths {
		if file := filepath.Base(path); !strings.HasSuffix(file, ".lock") && file != "swept" {
			names = append(names, file)
		}
	}
	return names
}

var eventually = servertest.Eventually

func TestNothingStaysInTheFolder(t *testing.T) {
	folder := t.TempDir()
	b := open(t, folder)
	for i := range 200 {
		req := request(fmt.Sprint("key ", i))
		req.Lost = func(locker.Reason) {}
		lease := acquire(t, b, req)
		if err := b.Release(t.Context(), lease); err != nil {
			t.Fatal(err)
		}
	}
	if err := b.Close(); err != nil {
		t.Fatal(err)
	}
	if left := files(t, folder); len(left) > 0 {
		t.Errorf("left: %q", left)
	}
}

// TestReboot: what was held is free, and tokens grow, although the boot clock begins again.
func TestReboot(t *testing.T) {
	folder := t.TempDir()
	before := open(t, folder)
	lease := acquire(t, before, request("job"))
	filebackend.Reboot(t)
	after := open(t, folder)
	req := request("job")
	req.Lost = func(locker.Reason) {}
	next := acquire(t, after, req)
	if next.Token <= lease.Token {
		t.Errorf("token %d before the reboot, %d after it", lease.Token, next.Token)
	}
	boots, err := filepath.Glob(filepath.Join(folder, "locker-boot-*"))
	if err != nil || len(boots) != 1 {
		t.Errorf("of earlier boots is left: %q (%v)", boots, err)
	}
}

// TestOtherBootOfALivingProcess: a container may be told of a boot of its own. What it would take for leftovers is in use.
func TestOtherBootOfALivingProcess(t *testing.T) {
	folder := t.TempDir()
	host := open(t, folder)
	req := request("job")
	req.Lost = func(locker.Reason) {}
	lease := acquire(t, host, req)
	filebackend.Reboot(t)
	container := open(t, folder)
	if _, err := container.Acquire(t.Context(), request("job")); err == nil || !strings.Contains(err.Error(), "in a container") {
		t.Errorf("an acquire in another boot, while the holder lives: %v", err)
	}
	if _, err := host.Extend(t.Context(), lease); err != nil {
		t.Errorf("extend: %v", err)
	}
	// Its folder may be there already: both have come at the same moment.
	if err := os.Mkdir(filepath.Dir(filebackend.StateFile(container, "job")), 0o755); err != nil {
		t.Fatal(err)
	}
	req = request("job")
	req.Lost = func(locker.Reason) {}
	if _, err := container.Acquire(t.Context(), req); err == nil || !strings.Contains(err.Error(), "in a container") {
		t.Errorf("an acquire in another boot whose folder is there, while the holder lives: %v", err)
	}
	if _, err := host.Extend(t.Context(), lease); err != nil {
		t.Errorf("extend: %v", err)
	}
}

// TestTokensGrowAfterTheFolderWasDeleted, also under a Backend that has it open, and under one that waits.
func TestTokensGrowAfterTheFolderWasDeleted(t *testing.T) {
	t.Parallel()
	folder := filepath.Join(t.TempDir(), "locks")
	b := open(t, folder)
	lease := acquire(t, b, request("job"))
	waiting := make(chan locker.Lease, 1)
	go func() {
		if l, err := b.Acquire(t.Context(), locker.Request{Key: "job", ID: "waiter", TTL: time.Minute}); err == nil {
			waiting <- l
		}
	}()
	eventually(t, "the waiter waits", func() bool { h, err := b.Inspect(t.Context(), "job"); return err == nil && h.Waiters == 1 })
	// The rename is atomic. RemoveAll alone fails if the waiter creates files meanwhile.
	must(t, errors.Join(os.Rename(folder, folder+".gone"), os.RemoveAll(folder+".gone")))
	if _, err := b.Extend(t.Context(), lease); !errors.Is(err, locker.ErrLost) {
		t.Errorf("Extend of a lock whose folder is gone: %v, want ErrLost", err)
	}
	next := <-waiting
	if next.Token <= lease.Token {
		t.Errorf("token %d, and after the folder was deleted %d", lease.Token, next.Token)
	}
	if err := b.Release(t.Context(), next); err != nil {
		t.Error(err)
	}
}

// TestTokensGrowOfManyKeys: so many that each reserves numbers of its own. Those are few: a folder that is deleted takes what was
// reserved with it, and tokens begin at the time of day.
func TestTokensGrowOfManyKeys(t *testing.T) {
	t.Parallel()
	folder := filepath.Join(t.TempDir(), "locks")
	last := make(map[string]uint64)
	for range 3 {
		b := open(t, folder)
		for i := range 100 {
			key := fmt.Sprint("job ", i)
			lease := acquire(t, b, request(key))
			if lease.Token <= last[key] {
				t.Fatalf("token %d of %q follows %d", lease.Token, key, last[key])
			}
			last[key] = lease.Token
		}
		if err := os.RemoveAll(folder); err != nil {
			t.Fatal(err)
		}
		<-time.NewTimer(5 * time.Millisecond).C
	}
}

func TestDamagedStateIsNeverFree(t *testing.T) {
	t.Parallel()
	folder := t.TempDir()
	b := open(t, folder)
	lease := acquire(t, b, request("job"))
	path := filebackend.StateFile(b, "job")
	whole, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	flipped := slices.Clone(whole)
	flipped[len(flipped)/2] ^= 1
	for what, text := range map[string][]byte{
		"empty":         nil,
		"cut":           whole[:len(whole)/2],
		"only the head": whole[:10],
		"one bit":       flipped,
		"another file":  []byte("hello\n"),
		"zeros":         make([]byte, len(whole)),
	} {
		if err := os.WriteFile(path, text, 0o600); err != nil {
			t.Fatal(err)
		}
		_, acquired := b.Acquire(t.Context(), request("job"))
		_, extended := b.Extend(t.Context(), lease)
		_, inspected := b.Inspect(t.Context(), "job")
		var listed error
		for _, err := range b.List(t.Context()) {
			listed = err
		}
		if err := b.Release(t.Context(), locker.Lease{Key: "job", ID: "x"}); err != nil {
			t.Errorf("%s: a clean-up says more than Acquire has said: %v", what, err)
		}
		for call, err := range map[string]error{"Acquire": acquired, "Extend": extended, "Inspect": inspected, "List": listed} {
			if err == nil || errors.Is(err, locker.ErrLost) || !strings.Contains(err.Error(), path) || !strings.Contains(err.Error(), "then delete the file") {
				t.Errorf("%s of a state that is damaged (%s): %v, want an error that names the file and the cure", call, what, err)
			}
		}
		filebackend.Sweep(b)
	}
	if err := os.WriteFile(path, []byte("locker-state 2 "+strings.TrimPrefix(string(whole), "locker-state 1 ")), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := b.Acquire(t.Context(), request("job")); err == nil || !strings.Contains(err.Error(), "later version") {
		t.Errorf("a state of a later version: %v", err)
	}
	if err := os.WriteFile(path, whole, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := b.Extend(t.Context(), lease); err != nil {
		t.Errorf("after the repair: %v", err)
	}
	if err := os.Remove(path); err != nil { // the cure
		t.Fatal(err)
	}
	acquire(t, b, request("job"))
}

func TestDamagedCounters(t *testing.T) {
	t.Parallel()
	folder := t.TempDir()
	b := open(t, folder)
	lease := acquire(t, b, request("job"))
	if err := b.Release(t.Context(), lease); err != nil {
		t.Fatal(err)
	}
	locks, err := filepath.Glob(filepath.Join(folder, "locker-boot-*", "*.lock"))
	if err != nil || len(locks) != 1 {
		t.Fatal(locks, err)
	}
	if err := os.WriteFile(locks[0], []byte("not a counter"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := b.Acquire(t.Context(), request("job")); err == nil || !strings.Contains(err.Error(), filepath.Dir(locks[0])) {
		t.Errorf("a damaged counter: %v", err)
	}
	if err := os.RemoveAll(filepath.Dir(locks[0])); err != nil {
		t.Fatal(err)
	}
	tokens := filepath.Join(folder, "tokens")
	if err := os.WriteFile(tokens, []byte("locker-tokens 1 0\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := b.Acquire(t.Context(), request("job")); err == nil || !strings.Contains(err.Error(), tokens) {
		t.Errorf("a damaged file of tokens: %v", err)
	}
	if err := os.Remove(tokens); err != nil {
		t.Fatal(err)
	}
	if next := acquire(t, b, request("job")); next.Token <= lease.Token {
		t.Errorf("token %d, and after the cure %d", lease.Token, next.Token)
	}
}

// deafWaiter has one Backend hold a lock, and another, who hears of no file events, wait for it.
func deafWaiter(t *testing.T) (holder *filebackend.Backend, lease locker.Lease, granted <-chan error) {
	t.Helper()
	folder := t.TempDir()
	holder, waiter := open(t, folder), open(t, folder)
	lease = acquire(t, holder, request("job"))
	filebackend.Deafen(t, waiter)
	answer := make(chan error, 1)
	go func() {
		_, err := waiter.Acquire(t.Context(), locker.Request{Key: "job", ID: "deaf", TTL: time.Minute})
		answer <- err
	}()
	return holder, lease, answer
}

// TestFallback: a waiter whose wake-up is lost looks by itself.
func TestFallback(t *testing.T) {
	t.Parallel()
	holder, lease, granted := deafWaiter(t)
	eventually(t, "the waiter waits", func() bool { h, err := holder.Inspect(t.Context(), "job"); return err == nil && h.Waiters == 1 })
	if err := holder.Release(t.Context(), lease); err != nil {
		t.Fatal(err)
	}
	began := time.Now()
	if err := <-granted; err != nil || time.Since(began) > 3*time.Second {
		t.Errorf("granted after %v: %v", time.Since(began), err)
	}
}

// TestFullMailbox: where nobody reads his mail, its file does not grow until the folder is full.
func TestFullMailbox(t *testing.T) {
	t.Parallel()
	holder, lease, granted := deafWaiter(t)
	var mailbox string
	eventually(t, "the waiter waits", func() bool { mailbox = filebackend.MailboxOf(holder, "job", "deaf"); return mailbox != "" })
	const size = 5 << 20
	if err := os.Truncate(mailbox, size); err != nil {
		t.Fatal(err)
	}
	if err := holder.Release(t.Context(), lease); err != nil {
		t.Fatal(err)
	}
	if info, err := os.Stat(mailbox); err != nil || info.Size() != size {
		t.Errorf("the file of %d bytes has grown: %v, %v", size, info, err)
	}
	if err := <-granted; err != nil {
		t.Error(err)
	}
}

// TestCloseWhileListing: the Backend is closed while a program goes through its locks and looks at each.
func TestCloseWhileListing(t *testing.T) {
	t.Parallel()
	b := open(t, t.TempDir())
	acquire(t, b, request("job"))
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for h, err := range b.List(t.Context()) {
			if err != nil {
				t.Error(err)
			}
			closed := make(chan error, 1)
			go func() { closed <- b.Close() }()
			time.Sleep(50 * time.Millisecond) // it waits, or is over
			_, _ = b.Inspect(t.Context(), h.Key)
			if err := <-closed; err != nil {
				t.Error(err)
			}
		}
	}()
	select {
	case <-ended:
	case <-time.After(5 * time.Second):
		t.Fatal("List and Close wait for each other")
	}
}

// TestMailboxDeleted again and again, by hand, under a Backend that is busy. It takes all processors, so it is not parallel.
func TestMailboxDeleted(t *testing.T) {
	folder := lockFolder(t)
	b := open(t, folder)
	var wg sync.WaitGroup
	over := time.Now().Add(300 * time.Millisecond)
	for i := range 8 {
		wg.Go(func() {
			for time.Now().Before(over) {
				req := request(fmt.Sprint("job ", i))
				req.Lost = func(locker.Reason) {}
				if lease, err := b.Acquire(t.Context(), req); err != nil {
					t.Error(err)
				} else if err := b.Release(t.Context(), lease); err != nil {
					t.Error(err)
				}
			}
		})
	}
	for time.Now().Before(over) {
		boxes, _ := filepath.Glob(filepath.Join(folder, "locker-boot-*", "m-*"))
		for _, box := range boxes {
			_ = os.Remove(box)
		}
		<-time.NewTimer(time.Millisecond).C
	}
	wg.Wait()
}

// TestSweep removes what crashed processes leave, and nothing else.
func TestSweep(t *testing.T) {
	t.Parallel()
	folder := t.TempDir()
	b := open(t, folder)
	req := request("held")
	req.Lost = func(locker.Reason) {}
	acquire(t, b, req)
	req = request("expired")
	req.TTL = 10 * time.Millisecond
	acquire(t, b, req)
	whole := files(t, folder)
	boot := filepath.Dir(filebackend.StateFile(b, "held"))
	temp := strings.TrimSuffix(filebackend.StateFile(b, "cut short"), ".json") + ".tmp"
	for _, path := range []string{temp, filepath.Join(boot, "k-.tmp"), filepath.Join(boot, "m-dead")} { // the second is nobody's
		if err := os.WriteFile(path, []byte("x"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	time.Sleep(20 * time.Millisecond) // the lease
	filebackend.Sweep(b)
	expired := filepath.Base(filebackend.StateFile(b, "expired"))
	want := slices.DeleteFunc(whole, func(file string) bool { return file == expired })
	if got := files(t, folder); !slices.Equal(got, want) {
		t.Errorf("after a sweep there are %q, want %q", got, want)
	}
}

// TestLookingMakesNothing: also where there is no folder yet, and nothing in it.
func TestLookingMakesNothing(t *testing.T) {
	t.Parallel()
	outer := t.TempDir()
	for _, folder := range []string{outer, filepath.Join(outer, "locks")} {
		b := open(t, folder)
		if h, err := b.Inspect(t.Context(), "job"); err != nil || h.Token != 0 {
			t.Errorf("Inspect: %+v, %v", h, err)
		}
		for h, err := range b.List(t.Context()) {
			t.Errorf("List: %+v, %v", h, err)
		}
		if err := b.Break(t.Context(), locker.Holding{Key: "job", Token: 1}); !errors.Is(err, locker.ErrLost) {
			t.Errorf("Break: %v", err)
		}
		if made, err := os.ReadDir(outer); err != nil || len(made) > 0 {
			t.Errorf("made in %s: %v (%v)", outer, made, err)
		}
	}
	acquire(t, open(t, filepath.Join(outer, "locks")), request("job"))
}

func TestBadFolders(t *testing.T) {
	t.Parallel()
	base := t.TempDir()
	file := filepath.Join(base, "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	complaints := map[string]string{
		filepath.Join(base, "missing", "folder"): "create the directory " + filepath.Join(base, "missing") + " first",
		file:                                     "use a directory that this user can write to",
	}
	if runtime.GOOS == "linux" {
		complaints["/proc/1"] = complaints[file]
	}
	for path, complaint := range complaints {
		b, err := filebackend.New(t.Context(), path)
		if err == nil { // nothing speaks against it yet
			_, err = b.Acquire(t.Context(), request("job"))
			if err := b.Release(t.Context(), locker.Lease{Key: "job", ID: "x"}); err != nil {
				t.Errorf("%s: a clean-up where nothing can be: %v", path, err)
			}
			if err := b.Close(); err != nil {
				t.Error(err)
			}
		}
		if _, ok := errors.AsType[*locker.Error](err); !ok || !strings.Contains(err.Error(), complaint) {
			t.Errorf("%s: %v, want %q", path, err, complaint)
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := filebackend.New(ctx, filepath.Join(base, "late")); !errors.Is(err, context.Canceled) {
		t.Errorf("New with a ctx that is done: %v", err)
	}
}
