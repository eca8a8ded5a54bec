package recipes_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/examples/recipes"
	"github.com/locker/locker/membackend"
)

func ExampleRunChild() {
	client, err := locker.New(membackend.NewStore().Locker())
	if err != nil {
		panic(err)
	}
	defer client.Close()

	err = client.Do(context.Background(), "video/7", func(ctx context.Context, _ *locker.Lock) error {
		cmd := exec.CommandContext(ctx, "echo", "encoded")
		cmd.Stdout = os.Stdout
		return recipes.RunChild(cmd)
	})
	fmt.Println(err)
	// Output:
	// encoded
	// <nil>
}

// parentVariable makes TestChildOfAKilledHolder the holder, and says how it runs its child.
const parentVariable = "RECIPES_TEST_PARENT"

// The child is cat, which ends with the test. It copies a second line only if it has outlived the holder.
func TestChildOfAKilledHolder(t *testing.T) {
	runners := map[string]func(*exec.Cmd) error{"recipe": recipes.RunChild, "obvious": (*exec.Cmd).Run}
	if run, ok := runners[os.Getenv(parentVariable)]; ok {
		child := exec.CommandContext(t.Context(), "cat")
		child.Stdin, child.Stdout = os.Stdin, os.Stdout
		t.Fatal("the child has ended:", run(child))
	}
	for name, want := range map[string]error{"recipe": io.EOF, "obvious": nil} {
		t.Run(name, func(t *testing.T) {
			stdin, input := pipe(t)
			output, stdout := pipe(t)
			must(t, output.SetReadDeadline(time.Now().Add(patience)))
			holder := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestChildOfAKilledHolder$")
			holder.Env = append(os.Environ(), parentVariable+"="+name)
			holder.Stdin, holder.Stdout = stdin, stdout
			must(t, errors.Join(holder.Start(), stdout.Close()))
			lines := bufio.NewReader(output)
			echo := func() error {
				_, err := input.WriteString("are you there?\n")
				must(t, err)
				_, err = lines.ReadString('\n')
				return err
			}

			must(t, echo())
			must(t, holder.Process.Kill())
			_ = holder.Wait() // it was killed
			wantIs(t, echo(), want)
		})
	}
}

func pipe(t *testing.T) (r, w *os.File) {
	t.Helper()
	r, w, err := os.Pipe()
	must(t, err)
	t.Cleanup(func() { _ = errors.Join(r.Close(), w.Close()) }) // the test may have closed one
	return r, w
}
