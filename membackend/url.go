package membackend

import (
	"context"
	"errors"
	"strings"
	"sync"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/urlparam"
)

func init() { backend.Register("mem", open) }

var stores sync.Map // of *Store by name

// open returns a Locker on the process-wide store that mem://NAME names.
func open(_ context.Context, cfg locker.Config) (locker.Locker, error) {
	if err := (urlparam.Set{}).Parse(cfg.URL.Query()); err != nil {
		return nil, err
	}
	if cfg.URL.Host == "" || cfg.URL.User != nil || cfg.URL.Path != "" {
		return nil, errors.New("the URL must be mem://NAME, without a user or a path")
	}
	store, _ := stores.LoadOrStore(strings.Clone(cfg.URL.Host), NewStore())
	return store.(*Store).Locker(), nil
}
