package filebackend

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/locker/locker"
)

// Guard protects the files in a directory with fencing tokens. It records the highest token used
// with each file and rejects lower ones. A process that was paused and lost its lock therefore
// cannot overwrite its successor's data, provided that all writers use a Guard.
//
// Guarded files are ordinary files that any program can read. The token for report.csv is stored
// permanently in .report.csv.token. To reset it, stop all writers and delete that file.
type Guard struct{ dir string }

// NewGuard returns a Guard for the files in dir, which must exist.
func NewGuard(dir string) *Guard { return &Guard{dir: strings.Clone(dir)} }

// Read returns the content of file, or nil if it does not exist. It records token, so that no
// earlier holder can write between Read and [Guard.Set]. The error matches [locker.ErrStaleToken]
// if a higher token was recorded.
func (g *Guard) Read(ctx context.Context, file string, token uint64) (value []byte, err error) {
	err = g.fenced(ctx, file, token, func(path, _ string) (err error) {
		value, err = readValue(path)
		return err
	})
	return value, err
}

// Set atomically replaces the content of file. If a higher token was recorded, it writes nothing
// and the error matches [locker.ErrStaleToken]. One token may write any number of times.
//
// A successful write survives a crash of the host. After any other error, the file has either its
// old or its new content.
//
// The file keeps its permission bits, and its owner and group if this user may set them. If the
// group changes, it gets no more access than others have. A new file gets mode 0666 less the umask.
func (g *Guard) Set(ctx context.Context, file string, value []byte, token uint64) error {
	return g.fenced(ctx, file, token, func(path, temp string) error {
		replacement, err := createLike(temp, path)
		if err != nil {
			return err
		}
		return replaceDurably(path, replacement, value)
	})
}

// createLike creates temp with the permissions of the file at path, if there is one.
func createLike(temp, path string) (*os.File, error) {
	const flags = os.O_WRONLY | os.O_CREATE | os.O_EXCL
	_ = os.Remove(temp) // left by a killed process
	old, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return openFile(temp, flags, 0o666)
	}
	if err != nil {
		return nil, err
	}
	file, err := openFile(temp, flags, 0o600) // private until it has the right group
	if err != nil {
		return nil, err
	}
	mode := old.Mode().Perm()
	if !copyOwner(file, old) {
		mode &= 0o707 | mode<<3
	}
	_ = file.Chmod(mode) // fails only on a file system without permissions
	return file, nil
}

// fenced checks and records token, then calls do with the file's path and a temporary path.
func (g *Guard) fenced(ctx context.Context, file string, token uint64, do func(path, temp string) error) error {
	fail := func(err error) error {
		return wrap("guard", file, err)
	}
	if token == 0 {
		return fail(errors.New("invalid token 0"))
	}
	fence, err := g.open(ctx, file)
	if err != nil {
		return fail(err)
	}
	defer fence.Close() // releases the flock
	newest, err := readToken(fence)
	if err != nil {
		return fail(err)
	}
	if newest > token {
		return fmt.Errorf("%w: %q was read or written with token %d, which is greater than %d", locker.ErrStaleToken, file, newest, token)
	}
	// Record the token first. After a crash here, the old content stays and old writers fail.
	// An equal token is recorded too, because the call that wrote it may not have synced it. After a
	// failed sync, Linux can report success for the same pages without storing them.
	if _, err := fence.WriteAt(fmt.Appendf(nil, "%016d\n", token), 0); err != nil {
		return fail(err)
	}
	if err := errors.Join(fsync(fence), syncDir(filepath.Dir(fence.Name()))); err != nil {
		return fail(err)
	}
	if err := do(filepath.Join(g.dir, file), fence.Name()+tempSuffix); err != nil {
		return fail(err)
	}
	return nil
}

// Get returns the content of file and its highest recorded token, or nil and 0 for an unused file.
// It needs no lock. Use [Guard.Read] if you intend to write the value back.
func (g *Guard) Get(ctx context.Context, file string) (value []byte, token uint64, err error) {
	fail := func(err error) ([]byte, uint64, error) {
		return nil, 0, wrap("guard", file, err)
	}
	fence, err := g.open(ctx, file)
	if err != nil {
		return fail(err)
	}
	defer fence.Close()
	if token, err = readToken(fence); err != nil {
		return fail(err)
	}
	if value, err = readValue(filepath.Join(g.dir, file)); err != nil {
		return fail(err)
	}
	return value, token, nil
}

func readValue(path string) ([]byte, error) {
	value, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return value, err
}

const tokenSuffix = ".token"

// absolute is like filepath.Abs, but resolves ".." as the kernel does. filepath.Abs starts from
// $PWD, which may lead through a symbolic link.
func absolute(path string) (string, error) {
	if filepath.IsAbs(path) {
		return path, nil
	}
	dir, err := syscall.Getwd()
	return filepath.Join(dir, path), err
}

// open opens and locks the token file of file.
func (g *Guard) open(ctx context.Context, file string) (*os.File, error) {
	if !filepath.IsLocal(file) || filepath.Base(file) == "." {
		return nil, errors.New("the file name must be a relative path inside the guard's directory")
	}
	base := filepath.Base(file)
	if isTokenFile(base) {
		return nil, fmt.Errorf("file name %q is reserved for the guard's token files", base)
	}
	// On macOS, racing to create a file by a relative path can fail (https://go.dev/issue/81246).
	path, err := absolute(filepath.Join(g.dir, filepath.Dir(file), "."+base+tokenSuffix))
	if err != nil {
		return nil, err
	}
	fence, err := openFile(path, os.O_RDWR|os.O_CREATE, 0o666)
	if err != nil {
		return nil, err
	}
	err = pollLock(ctx, path, 20*time.Millisecond, func() (bool, error) { return flock(fence) })
	if err != nil {
		return nil, errors.Join(err, fence.Close())
	}
	return fence, nil
}

// isTokenFile reports whether base could name a token file or its temporary file.
func isTokenFile(base string) bool {
	if foldsCase {
		base = strings.ToLower(base)
	}
	return strings.HasPrefix(base, ".") && strings.HasSuffix(strings.TrimSuffix(base, tempSuffix), tokenSuffix)
}

// readToken reads a token file. It returns 0 for a new, empty one.
func readToken(fence *os.File) (token uint64, err error) {
	text, err := io.ReadAll(io.NewSectionReader(fence, 0, 64))
	if err != nil || len(text) == 0 {
		return 0, err
	}
	if _, err := fmt.Sscanf(string(text), "%d\n", &token); err != nil || token == 0 {
		return 0, fmt.Errorf("token file %s is damaged; stop all earlier lock holders, then delete it", fence.Name())
	}
	return token, nil
}
