package redisbackend_test

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/redisbackend"
)

func TestScriptsRefusedInOtherWords(t *testing.T) {
	t.Parallel()
	server := direct(t, start(t))
	// Each answers a script whose text has a key in a variable.
	services := map[string]func(redis.Cmder, proxyReply){
		"the script":    func(cmd redis.Cmder, reply proxyReply) { cmd.SetErr(reply) },
		"a call inside": func(cmd redis.Cmder, reply proxyReply) { cmd.(*redis.Cmd).SetVal([]any{"ZADD", string(reply)}) },
	}
	for reply, warns := range map[proxyReply]bool{
		"ERR bad lua script for redis cluster":     true,
		"DISABLED on this plan":                    true,
		"LOADING Redis is loading the dataset":     false,
		"BUSY Redis is busy running a script":      false,
		"TRYAGAIN Multiple keys request":           false,
		"MOVED 1 127.0.0.1:1":                      false,
		"NOSCRIPT No matching script":              false,
		"@user_script: 1: -MISCONF Errors writing": false,
		"upstream failure":                         false,
	} {
		for refused, answer := range services {
			client := proxied(func(ctx context.Context, cmd redis.Cmder) error {
				if cmd.Name() == "eval" && strings.Contains(cmd.Args()[1].(string), "call('GET', key") {
					answer(cmd, reply)
					return cmd.Err()
				}
				return server.Process(ctx, cmd)
			})
			client.Options().Addr = server.Options().Addr // for the review's subscription
			var log bytes.Buffer
			l, err := redisbackend.New(t.Context(), client, redisbackend.Options{Logger: slog.New(slog.NewTextHandler(&log, nil))})
			servertest.Must(t, err)
			review := finding(t, l, "permissions").Message
			_, _ = l.Close(), client.Close()
			for _, text := range []string{log.String(), review} {
				if strings.Contains(text, string(reply)) != warns {
					t.Errorf("%s gets %q: the report is %q; want a warning: %t", refused, reply, text, warns)
				}
			}
		}
	}
}

// withoutSubscribe serves a proxy that answers SUBSCRIBE with reply and hangs up, while refusing is set.
func withoutSubscribe(t *testing.T, server *servertest.Server, reply string, refusing *atomic.Bool) string {
	t.Helper()
	return fake(t, func(client net.Conn) {
		defer client.Close()
		upstream, err := net.Dial("tcp", server.Addr)
		if err != nil {
			return
		}
		defer upstream.Close()
		go func() { _, _ = io.Copy(client, upstream) }()
		buffer := make([]byte, 1<<16)
		for {
			n, err := client.Read(buffer)
			if err != nil {
				return
			}
			if refusing.Load() && bytes.Contains(buffer[:n], []byte("\r\nsubscribe\r\n")) {
				_, _ = io.WriteString(client, reply)
				return
			}
			_, _ = upstream.Write(buffer[:n])
		}
	})
}

func TestSubscribeRefusedInOtherWords(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ reply, reported string }{
		"error":  {"-ERR pub/sub is off on this plan\r\n", "pub/sub is off"},
		"closed": {"", "SUBSCRIBE is refused"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server := start(t)
			var refusing atomic.Bool
			refusing.Store(true)
			l := open(t, "redis://"+withoutSubscribe(t, server, c.reply, &refusing))
			servertest.WantFinding(t, l, "permissions", locker.SeverityWarning, "waiters poll", c.reported)
			acquire(t, l, lasting(request("k"), time.Minute))
			eventually(t, "waiters poll", l.SubscriptionRefused)
			refusing.Store(false)
			eventually(t, "wake-ups are back", func() bool { return !l.SubscriptionRefused() })
		})
	}
}

func TestBusyServerDoesNotRefuseSubscribe(t *testing.T) {
	t.Parallel()
	var busy atomic.Bool
	busy.Store(true)
	l := open(t, "redis://"+withoutSubscribe(t, start(t), "-BUSY Redis is busy running a script\r\n", &busy))
	servertest.WantFinding(t, l, "permissions", locker.SeverityOK)
}
