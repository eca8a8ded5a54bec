// Package keyspace walks the locks on a server, to list them and to reclaim abandoned ones.
package keyspace

import (
	"context"
	"strings"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker/redisbackend/internal/script"
	"github.com/locker/locker/redisbackend/internal/transport"
)

// pageSize is about how many keys one SCAN examines.
const pageSize = 500

// Page is one step of a scan.
type Page struct {
	Names  []string // of locks, held or not
	Shared []string // names of locks that have a set of readers
	Next   uint64   // the next cursor; 0 at the end
}

// Scan returns the page at cursor.
func Scan(ctx context.Context, n *transport.Node, store *script.Store, cursor uint64) (Page, error) {
	return transport.Query(ctx, n, func(ctx context.Context, client redis.UniversalClient) (Page, error) {
		keys, next, err := client.Scan(ctx, cursor, store.Pattern(), pageSize).Result()
		page := Page{Next: next}
		for _, key := range keys {
			if name, ok := store.Name(key); ok {
				page.Names = append(page.Names, name)
			} else if name, ok := store.Name(strings.TrimSuffix(key, script.ReadersSuffix)); ok {
				page.Shared = append(page.Shared, name)
			}
		}
		return page, err
	})
}
