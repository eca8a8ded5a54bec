package filebackend

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"time"
)

// Tokens are issued at two levels. The file "tokens" holds the highest reserved token and is
// written with fsync. Each stripe reserves a block from it, and counts through the block in its own
// lock file without fsync. A reboot discards that file and the rest of the block. A key always maps
// to the same stripe, so its tokens increase.

const (
	// If the directory is deleted, tokens restart at the Unix time in microseconds. Small blocks keep
	// the stripes at most 4 ms ahead of that time.
	block    = 1 << 8
	maxToken = 1 << 53
)

// counter is the format of a stripe's lock file: the last token issued and the end of the block.
// Its fixed length lets one write replace it, even if the process is killed.
const counter = "%016d %016d\n"

// nextToken issues a token. The caller must hold the stripe's lock.
func (l *lockFile) nextToken(ctx context.Context) (uint64, error) {
	var last, limit uint64
	text := make([]byte, len(fmt.Sprintf(counter, 0, 0)))
	n, err := l.file.ReadAt(text, 0)
	switch {
	case n == 0 && errors.Is(err, io.EOF): // new in this boot
	case err != nil && !errors.Is(err, io.EOF):
		return 0, err
	default:
		if _, err := fmt.Sscanf(string(text), counter, &last, &limit); err != nil || n < len(text) || last > limit {
			return 0, damageError{fmt.Errorf("token counter %s is damaged; stop all processes that use these locks, "+
				"then delete %s (tokens keep increasing)", l.path, l.dir.boot)}
		}
	}
	if last == limit {
		if last, err = l.dir.reserveBlock(ctx); err != nil {
			return 0, err
		}
		limit = last + block
	}
	last++
	_, err = l.file.WriteAt(fmt.Appendf(nil, counter, last, limit), 0)
	return last, err
}

const tokensFile = "locker-tokens 1 %d\n"

// reserveBlock reserves a block of unused tokens and returns the number just below it.
func (d *directory) reserveBlock(ctx context.Context) (uint64, error) {
	if err := d.tokensLock.lock(ctx); err != nil {
		return 0, err
	}
	defer d.tokensLock.unlock()
	path := filepath.Join(d.path, "tokens")
	text, err := readFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return 0, err
	}
	var next uint64
	if err == nil {
		if _, err := fmt.Sscanf(string(text), tokensFile, &next); err != nil || next == 0 {
			return 0, damageError{fmt.Errorf("token file %s is damaged or from a later version of locker; "+
				"update this program, or delete the file (tokens keep increasing unless the clock was set back)", path)}
		}
	}
	if now := uint64(time.Now().UnixMicro()); now < maxToken/2 {
		next = max(next, now)
	}
	if next > maxToken-block {
		return 0, damageError{fmt.Errorf("token file %s is exhausted; delete it to restart tokens from the clock", path)}
	}
	if err := d.writeDurably(path, fmt.Appendf(nil, tokensFile, next+block)); err != nil {
		return 0, err
	}
	return next, nil
}
