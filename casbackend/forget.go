package casbackend

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/pace"
)

// Forget deletes the record of a key that will not be used again, instead of leaving it to the
// clean-up. It returns [locker.ErrHeld] if the key is held, and [errors.ErrUnsupported] unless the store
// is a [Pruner].
//
// If the key is used all the same, its tokens keep increasing unless the store's clock is set back.
// For that, Forget may wait for a few seconds after the key's last grant. On a server whose conditional
// delete is not atomic, such as some that imitate S3, it can delete a lock that is granted meanwhile.
func (b *Backend) Forget(ctx context.Context, key string) error {
	key = strings.Clone(key)
	return b.call(ctx, "forget", key, func(ctx context.Context) error {
		pruner, ok := b.store.(Pruner)
		if !ok {
			return fmt.Errorf("the store cannot delete one record: %w", errors.ErrUnsupported)
		}
		if !isLockKey(key) {
			return nil // no lock has such a key
		}
		if err := b.pruneWhenSafe(ctx, pruner, key); err != nil {
			return err
		}
		return b.pruneWhenSafe(ctx, pruner, noticeKey(key))
	})
}

func (b *Backend) pruneWhenSafe(ctx context.Context, pruner Pruner, key string) error {
	for {
		early, err := b.pruneIfFree(ctx, pruner, key)
		if err != nil || early <= 0 {
			return err
		}
		pace.Sleep(ctx, early)
	}
}

// pruneIfFree deletes a free record. The clock supplies the key's next token, so if it has not passed
// the last one yet, pruneIfFree only returns how long that will take.
func (b *Backend) pruneIfFree(ctx context.Context, pruner Pruner, key string) (early time.Duration, err error) {
	err = b.update(ctx, key, func(ctx context.Context, e Entry) error {
		switch {
		case e.Version == "":
			return nil
		case e.held():
			return locker.ErrHeld
		}
		tokenPassed := time.UnixMicro(int64(e.Token) + 1)
		safeAt := tokenPassed.Add(b.allowance)
		early = safeAt.Sub(e.Now)
		if early > 0 {
			return nil
		}
		return pruner.Prune(ctx, key, e.Version)
	})
	return early, err
}
