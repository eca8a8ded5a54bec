package casbackend_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"
	"unsafe"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
)

// keyKeeper is a Store whose reads fail, and that keeps their keys as a request in flight would.
type keyKeeper struct {
	casbackend.Store
	keys []string
}

func (k *keyKeeper) Get(_ context.Context, key string) (casbackend.Entry, error) {
	k.keys = append(k.keys, key)
	return casbackend.Entry{}, errors.New("no reply")
}

func TestStoreGetsACopyOfTheKey(t *testing.T) {
	store := new(keyKeeper)
	b, err := casbackend.New(t.Context(), store, casbackend.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	buffer := []byte("order")
	key := unsafe.String(&buffer[0], len(buffer))
	req := locker.Request{Key: key, ID: "id", TTL: time.Minute, NoWait: true}

	// Only the keys matter.
	_, _ = b.Acquire(t.Context(), req)
	_, _ = b.Transfer(t.Context(), locker.Lease{Key: key, ID: "earlier", Token: 1}, req)
	_, _ = b.Inspect(t.Context(), key)
	_ = b.Break(t.Context(), locker.Holding{Key: key, Token: 1})
	copy(buffer, "#####")
	if got := strings.Join(store.keys, " "); got != "order order order order" {
		t.Errorf("the store has the keys %q", got)
	}
}
