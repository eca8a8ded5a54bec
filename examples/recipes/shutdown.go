package recipes

import (
	"context"
	"time"

	"github.com/locker/locker"
)

// ShutDownAfter runs program, and then shuts the Client down, even after a panic. Without the limit,
// Shutdown would wait forever for a lock that program has not released, and keep renewing it.
func ShutDownAfter(client *locker.Client, program func() error) error {
	defer func() {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		_ = client.Shutdown(ctx)
	}()
	return program()
}
