package compat

import (
	"archive/zip"
	"crypto/rand"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/locker/locker/internal/servertest"
)

const repoRoot = "../../.."

// A release is a commit whose API, command and stored data must keep working.
type release struct {
	commit string
	format int    // of the stored data
	tags   string // build tags for its command and its peer
}

var (
	release1  = &release{commit: "2eec176188aaae0409340ab54ec6054b3d5d7eb7", format: 1, tags: "etcd,format1,noshared"}
	release2  = &release{commit: "ccbf24b84ae84ecae7135206dc63c6c8edb16780", format: 2, tags: "noshared"}
	release3  = &release{commit: "6cd1220f0a28308bdf2562c610075c8566159ee6", format: 3}
	release4  = &release{commit: "aa30b7e540092d7d8afc8d558b750a5524aaa62f", format: 4}
	release5  = &release{commit: "6ed6cea03965abffb9020cdfce44926808089a03", format: 5}
	release6  = &release{commit: "95a3b80109f10acf94990273c3e40fd5156acbd7", format: 5}
	release7  = &release{commit: "97ccf1a0c5387c4b9a806bd9d97b1ca78e1a2894", format: 5}
	release8  = &release{commit: "acf0be7ea17a03e119d163425f7fba30b4f78f50", format: 5}
	release9  = &release{commit: "d595ac4d888a72630e121d2e2ecd807bd1b14e51", format: 5}
	release10 = &release{commit: "ca08d97363512204912326b7d594bf3122eb52c6", format: 5}
	release11 = &release{commit: "5c341d22ca29ca7d8674f430ff6dbe7b591c776e", format: 5}
	release12 = &release{commit: "97762b96475352dcb3ff5dca4d37adb7bb63c7fa", format: 5}
	release13 = &release{commit: "8ee0442dba969e4e2c67b929eeacc5aa93336490", format: 5}
	releases  = []*release{
		release1, release2, release3, release4, release5, release6, release7, release8, release9, release10, release11,
		release12, release13,
	}
)

var (
	older          = flag.Bool("older", false, "builds every release, and compares behavior with older ones than the latest")
	firstAndLatest = flag.Bool("first-and-latest", false, "compares the API and the stored data with only those two releases")
)

// comparedReleases returns the releases whose API and stored data are compared with the working tree.
func comparedReleases() []*release {
	if *firstAndLatest {
		return []*release{releases[0], releases[len(releases)-1]}
	}
	return selectReleases(*older)
}

// selectReleases returns the releases with which a test compares the API, the command or the stored
// data: the first of each format and the latest, or all.
func selectReleases(all bool) []*release {
	var selected []*release
	for i, r := range releases {
		newFormat := i == 0 || r.format != releases[i-1].format
		latest := i == len(releases)-1
		if all || newFormat || latest {
			selected = append(selected, r)
		}
	}
	return selected
}

func TestSelectReleases(t *testing.T) {
	want := []*release{release1, release2, release3, release4, release5, releases[len(releases)-1]}
	if got := selectReleases(false); !slices.Equal(got, want) {
		t.Errorf("by default: got %v, want %v", got, want)
	}
	if got := selectReleases(true); !slices.Equal(got, releases) {
		t.Errorf("with -older: got %v, want %v", got, releases)
	}
}

// baselines returns the releases with which a test compares behavior: the latest, or with -older all
// from oldest on.
func baselines(oldest *release) []*release {
	if *older {
		return releases[slices.Index(releases, oldest):]
	}
	return releases[len(releases)-1:]
}

func (r *release) String() string { return r.commit[:7] }

// source returns a directory with the release's source. It is kept in the user's cache directory,
// because Go's build cache goes by the path.
func (r *release) source(t *testing.T) string {
	t.Helper()
	cache, err := os.UserCacheDir()
	if err != nil {
		cache = t.TempDir()
	}
	dir := filepath.Join(cache, "locker-compat", r.commit)
	if _, err := os.Stat(dir); err == nil {
		return dir
	}
	file := filepath.Join(t.TempDir(), "release.zip")
	git := exec.CommandContext(t.Context(), "git", "-C", repoRoot, "archive", "-o", file, r.commit)
	if out, err := git.CombinedOutput(); err != nil {
		servertest.Skip(t, "history", fmt.Sprintf(
			"cannot read commit %s (in a shallow clone, run git fetch --unshallow): %v: %s", r, err, out))
	}
	archive, err := zip.OpenReader(file)
	must(t, err)
	defer archive.Close()
	temp := dir + "-" + rand.Text()
	defer os.RemoveAll(temp)
	must(t, os.CopyFS(temp, archive))
	for _, own := range []string{"internal/compat", "internal/test/compat"} { // buildWith supplies today's
		must(t, os.RemoveAll(filepath.Join(temp, own)))
	}
	if err := os.Rename(temp, dir); !errors.Is(err, fs.ErrExist) {
		must(t, err)
	}
	return dir
}

// build compiles a main package of the module in dir and returns the path of the executable. That is
// kept in bin/compat, so that Go links it again only after a change.
func build(t *testing.T, dir, pkg string, flags ...string) string {
	t.Helper()
	root, err := filepath.Abs(repoRoot)
	must(t, err)
	module, err := filepath.Abs(dir)
	must(t, err)
	program := filepath.Join(root, "bin/compat", filepath.Base(module), pkg)
	args := slices.Concat([]string{"build", "-C", dir, "-ldflags=-s", "-o", program}, flags, []string{pkg})
	if out, err := goCommand(t, "go", args...).CombinedOutput(); err != nil {
		t.Fatalf("build %s in %s: %v\n%s", pkg, dir, err, out)
	}
	return program
}

// goCommand prepares a Go tool to run without the caller's workspace and build flags. It keeps -gcflags
// and uses no cgo, so that it finds the packages that were compiled for the command's tests.
func goCommand(t *testing.T, name string, args ...string) *exec.Cmd {
	flags := "-mod=readonly -buildvcs=false"
	for flag := range strings.FieldsSeq(os.Getenv("GOFLAGS")) {
		if strings.HasPrefix(flag, "-gcflags=") {
			flags += " " + flag
		}
	}
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Env = append(os.Environ(), "GOWORK=off", "GOGC=400", "CGO_ENABLED=0", "GOFLAGS="+flags)
	return cmd
}

var must = servertest.Must
