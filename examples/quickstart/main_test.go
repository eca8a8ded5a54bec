package main

import (
	"crypto/rand"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/locker/locker/internal/test/faketime"
	_ "github.com/locker/locker/membackend"
)

func TestSecondCopySkipsTheJob(t *testing.T) {
	t.Setenv("LOCKER_URL", "mem://"+rand.Text())
	out, err := os.Create(filepath.Join(t.TempDir(), "stdout"))
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	stdout := os.Stdout
	os.Stdout = out
	defer func() { os.Stdout = stdout }()

	faketime.Test(t, func(*testing.T) {
		first := make(chan struct{})
		go func() {
			defer close(first)
			main()
		}()
		synctest.Wait()
		main()
		<-first
	})

	const want = "building the report with token 1\nanother process is building the report\n"
	if got, err := os.ReadFile(out.Name()); err != nil || string(got) != want {
		t.Errorf("output = %q, %v; want %q", got, err, want)
	}
}
