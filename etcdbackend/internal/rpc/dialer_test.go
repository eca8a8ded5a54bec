package rpc

import (
	"context"
	"io"
	"net"
	"testing"
	"time"

	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/internal/test/servertest"
)

func TestUnansweredPingClosesTheConnection(t *testing.T) {
	const patience = time.Minute
	for name, c := range map[string]struct {
		quiet    time.Duration // before the write
		answered bool
		wantOpen time.Duration // after it
	}{
		"unanswered ping":          {quiet: PingInterval, wantOpen: pingTimeout},
		"answered ping":            {quiet: PingInterval, answered: true, wantOpen: patience},
		"frame that gets no reply": {quiet: PingInterval - time.Second, wantOpen: patience},
	} {
		faketime.Test(t, func(t *testing.T) {
			client, server := net.Pipe()
			defer server.Close()
			replies := io.Discard
			if c.answered {
				replies = server
			}
			go func() { _, _ = io.Copy(replies, server) }()
			dialer := &Dialer{Dial: func(context.Context, string, string) (net.Conn, error) { return client, nil }}
			conn, err := dialer.DialContext(t.Context(), "tcp", "member.invalid:2379")
			servertest.Must(t, err)

			time.Sleep(c.quiet)
			written := time.Now()
			_, err = conn.Write([]byte("frame"))
			servertest.Must(t, err)
			servertest.Must(t, conn.SetReadDeadline(written.Add(patience)))
			_, _ = io.Copy(io.Discard, conn)
			if got := time.Since(written); got != c.wantOpen {
				t.Errorf("%s: the connection stayed open for %v, want %v", name, got, c.wantOpen)
			}
		})
	}
}
