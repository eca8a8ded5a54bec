//go:build linux

package command

import (
	"io"
	"net"
	"strings"
	"sync"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

// tappedReader calls received before it delivers data.
type tappedReader struct {
	io.Reader
	received func()
}

func (r tappedReader) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	r.received()
	return n, err
}

// startTap returns the address of a proxy for the server at addr, which calls beforeReply for each reply.
func startTap(t *testing.T, addr string, beforeReply func()) string {
	t.Helper()
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	servertest.Must(t, err)
	var running sync.WaitGroup
	t.Cleanup(func() {
		_ = listener.Close()
		running.Wait()
	})
	pump := func(to net.Conn, from io.Reader) {
		_, _ = io.Copy(to, from) // until either side hangs up
		_ = to.Close()
	}
	running.Go(func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			server, err := new(net.Dialer).DialContext(t.Context(), "tcp", addr)
			if err != nil {
				_ = client.Close()
				continue
			}
			running.Go(func() { pump(server, client) })
			running.Go(func() { pump(client, tappedReader{server, beforeReply}) })
		}
	})
	return listener.Addr().String()
}

// A rival takes and releases the key within each round trip, so the command never sees a holder.
// MariaDB's usual upsert cannot lose such a race. With a binlog of statements, a grant reads before it writes.
func TestWaitThatLosesEveryRace(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := servertest.MariaDB(t, servertest.MariaDBOptions{Args: []string{"--log-bin=log", "--binlog-format=STATEMENT", "--server-id=1"}})
	rival, err := locker.Open(t.Context(), server.URL, locker.WithNoWait())
	servertest.Must(t, err)
	defer rival.Close()
	tap := startTap(t, server.Addr, func() {
		if lock, err := rival.Acquire(t.Context(), "k"); err == nil {
			_ = lock.Release(t.Context()) // it fails only after the test
		}
	})
	url := strings.Replace(server.URL, server.Addr, tap, 1)
	run := start(t, "/unused", "--url", url, "run", "--key", "k", "--wait", "2s", "--", "true")
	if code := run.code(); code != exitHeld {
		t.Errorf("exit code %d, want %d: %s", code, exitHeld, &run.err)
	}
}
