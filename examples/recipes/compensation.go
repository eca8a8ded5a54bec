package recipes

import (
	"context"
	"os"

	"github.com/locker/locker"
)

// Export calls upload to write a file, and then publish to commit a row that refers to it. The file's
// path is what fileName returns for the lock's key and token.
//
// If the lock is lost, Export removes the file, unless publish has been called. Its error does not
// show that the file is unused, because a commit that was sent can still take effect.
func Export(
	ctx context.Context, client *locker.Client, key string,
	fileName func(key string, token uint64) string, upload, publish func(context.Context, *locker.Lock) error,
) error {
	mayBePublished := false
	undo := func(_ context.Context, lost *locker.LostError) error {
		if mayBePublished {
			return nil
		}
		return os.RemoveAll(fileName(lost.Key, lost.Token))
	}
	return client.Do(ctx, key, func(ctx context.Context, lock *locker.Lock) error {
		if err := upload(ctx, lock); err != nil {
			return err
		}
		mayBePublished = true // even if publish fails
		return publish(ctx, lock)
	}, locker.WithCompensation(undo))
}
