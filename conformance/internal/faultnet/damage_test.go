package faultnet

import (
	"io"
	"testing"
	"time"
)

func TestDamageReplies(t *testing.T) {
	t.Parallel()
	const httpReply = "HTTP/1.1 200 OK\r\n\r\n"
	for _, c := range []struct {
		name        string
		damage      Damage
		reply, want string
	}{
		{"truncated", Truncate, "+OK\r\n", "+OK"},
		{"truncated to nothing", Truncate, "1", ""},
		{"HTTP proxy", BadGateway, httpReply, badGatewayPage},
		{"TCP proxy", BadGateway, "+OK\r\n", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			e, n := newEcho(t), newNetwork(t)
			busy, idle := dial(t, n, e), dial(t, n, e)
			n.HoldReplies()
			send(t, busy, c.reply)
			within(t, "the server replies", func() bool { return n.Stats().Replies > 0 })
			n.DamageReplies(c.damage)
			n.Heal()

			_ = busy.SetReadDeadline(time.Now().Add(time.Minute))
			if got, err := io.ReadAll(busy); err != nil || string(got) != c.want {
				t.Errorf("read %q, %v; want %q and the end of the stream", got, err, c.want)
			}
			send(t, idle, "unaffected")
			wantReply(t, idle, "unaffected")
		})
	}
}
