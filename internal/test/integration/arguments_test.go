package integration

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
	"unsafe"

	"github.com/jackc/pgx/v5"
	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend"
	"github.com/locker/locker/filebackend"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/etcdtest"
	"github.com/locker/locker/internal/test/servertest/redistest"
	"github.com/locker/locker/membackend"
	"github.com/locker/locker/pgbackend"
	"github.com/locker/locker/redisbackend"
)

// buffers lends strings as Fiber does: they change when the handler has returned.
type buffers [][]byte

func (b *buffers) lend(s string) string {
	buffer := []byte(s)
	*b = append(*b, buffer)
	return unsafe.String(&buffer[0], len(buffer))
}

func (b *buffers) overwrite() {
	for _, buffer := range *b {
		copy(buffer, bytes.Repeat([]byte("x"), len(buffer)))
	}
}

// A constructor opens a backend, and passes each of its strings through text.
type constructor func(text func(string) string) (locker.Locker, error)

var constructors = map[string]func(*testing.T) constructor{
	"memory": func(t *testing.T) constructor {
		rawURL := fmt.Sprint("mem://store", time.Now().UnixNano())
		return func(text func(string) string) (locker.Locker, error) {
			return locker.OpenLocker(t.Context(), text(rawURL), locker.Config{})
		}
	},
	"file": func(t *testing.T) constructor {
		dir := filepath.Join(t.TempDir(), "locks")
		return func(text func(string) string) (locker.Locker, error) { return filebackend.New(t.Context(), text(dir)) }
	},
	"redis": func(t *testing.T) constructor {
		client := redistest.Direct(t, servertest.Redis(t, servertest.RedisOptions{Private: true}))
		return func(text func(string) string) (locker.Locker, error) {
			return redisbackend.New(t.Context(), client, redisbackend.Options{Prefix: text("app:"), SkipRecovery: true})
		}
	},
	"etcd": func(t *testing.T) constructor {
		client := etcdtest.Direct(t, servertest.Etcd(t, servertest.EtcdOptions{Private: true}).URL)
		return func(text func(string) string) (locker.Locker, error) {
			return etcdbackend.New(t.Context(), client, etcdbackend.Options{Prefix: text("app/")})
		}
	},
	"postgres": func(t *testing.T) constructor {
		config, err := pgx.ParseConfig(servertest.Postgres(t, servertest.PostgresOptions{Private: true}).URL)
		servertest.Must(t, err)
		return func(text func(string) string) (locker.Locker, error) {
			return pgbackend.New(t.Context(), config, pgbackend.Options{Prefix: text("app:"), Sequence: text("public.tokens")})
		}
	},
}

func TestBackendsCopyTheirArguments(t *testing.T) {
	t.Parallel()
	for name, prepare := range constructors {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			construct := prepare(t)
			open := func(text func(string) string) locker.Locker {
				l, err := construct(text)
				servertest.Must(t, err)
				t.Cleanup(func() { _ = l.Close() })
				return l
			}
			var handler buffers
			first := open(handler.lend)
			handler.overwrite()
			second := open(strings.Clone)

			servertest.Acquire(t, first, locker.Request{Key: "k", ID: "first", TTL: timeout})
			_, err := second.Acquire(t.Context(), locker.Request{Key: "k", ID: "second", TTL: timeout, NoWait: true})
			if !errors.Is(err, locker.ErrHeld) {
				t.Errorf("a second backend with the same options: got %v, want ErrHeld", err)
			}

			records := first.(locker.RecordStore)
			_, err = records.ClaimRecord(t.Context(), handler.lend("job"), 1)
			servertest.Must(t, err)
			handler.overwrite()
			value := []byte("value")
			servertest.Must(t, records.WriteRecord(t.Context(), locker.Record{Key: handler.lend("job"), Token: 1, Value: value}))
			handler.overwrite()
			clear(value)
			servertest.WantRecord(t, second.(locker.RecordStore), locker.Record{Key: "job", Token: 1, Value: []byte("value")})
		})
	}
}

func TestMemoryBackendCopiesKeys(t *testing.T) {
	t.Parallel()
	var handler buffers
	b := membackend.New()
	servertest.Acquire(t, b, locker.Request{Key: handler.lend("order"), ID: "first", TTL: timeout})
	handler.overwrite()
	_, err := b.Acquire(t.Context(), locker.Request{Key: "order", ID: "second", TTL: timeout, NoWait: true})
	if !errors.Is(err, locker.ErrHeld) {
		t.Errorf("got %v, want ErrHeld", err)
	}
}

func TestErrorsCopyTheirKeys(t *testing.T) {
	t.Parallel()
	var handler buffers
	_, err := membackend.New().ClaimRecord(t.Context(), handler.lend("order"), 0)
	handler.overwrite()
	if err == nil || !strings.Contains(err.Error(), `"order"`) {
		t.Errorf("got %v, want an error that names the key", err)
	}
}

func TestFileGuardCopiesItsDirectory(t *testing.T) {
	t.Parallel()
	var handler buffers
	dir := t.TempDir()
	guard := filebackend.NewGuard(handler.lend(dir))
	handler.overwrite()
	servertest.Must(t, guard.Set(t.Context(), "report", nil, 1))
	_, err := os.Stat(filepath.Join(dir, "report"))
	servertest.Must(t, err)
}

// keeper is a hook that keeps commands, as one does that logs them in the background.
type keeper struct{ kept []redis.Cmder }

func (*keeper) DialHook(next redis.DialHook) redis.DialHook { return next }

func (*keeper) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return next
}

func (k *keeper) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	return func(ctx context.Context, cmd redis.Cmder) error {
		k.kept = append(k.kept, cmd)
		return next(ctx, cmd)
	}
}

func TestRedisCallsCopyTheirArguments(t *testing.T) {
	t.Parallel()
	server := servertest.Redis(t, servertest.RedisOptions{Private: true})
	client, hook := redistest.Direct(t, server), new(keeper)
	client.AddHook(hook)
	var handler buffers
	guard, value := redisbackend.NewGuard(client), []byte("value")
	servertest.Must(t, guard.Set(t.Context(), handler.lend("order"), value, 1))
	_, _, err := guard.Get(t.Context(), handler.lend("order"))
	servertest.Must(t, err)

	b := redistest.Open(t, server.URL, locker.Config{})
	servertest.Acquire(t, b, locker.Request{Key: "order", ID: "holder", TTL: timeout})
	err = b.Forget(t.Context(), handler.lend("order"))

	handler.overwrite()
	copy(value, "xxxxx")
	if kept := fmt.Sprint(hook.kept); strings.Contains(kept, "xxxxx") || !strings.Contains(kept, "order") {
		t.Errorf("the guard's commands have changed: %s", kept)
	}
	if held, ok := errors.AsType[*locker.HeldError](err); !ok || held.Key != "order" {
		t.Errorf("Forget: got %v, want a HeldError with the key", err)
	}
}

func TestLockTxCopiesItsKey(t *testing.T) {
	t.Parallel()
	server := servertest.Postgres(t, servertest.PostgresOptions{Private: true})
	begin := func() pgx.Tx {
		conn, err := pgx.Connect(t.Context(), server.URL+"&lock_timeout=100")
		servertest.Must(t, err)
		t.Cleanup(func() { _ = conn.Close(context.WithoutCancel(t.Context())) })
		tx, err := conn.Begin(t.Context())
		servertest.Must(t, err)
		return tx
	}
	servertest.Must(t, pgbackend.LockTx(t.Context(), begin(), "order"))
	var handler buffers
	err := pgbackend.LockTx(t.Context(), begin(), handler.lend("order"))
	handler.overwrite()
	if held, ok := errors.AsType[*locker.HeldError](err); !ok || held.Key != "order" {
		t.Errorf("got %v, want a HeldError with the key", err)
	}
}
