package main

import (
	"io"
	"net"
	"regexp"
	"strings"
	"testing"
	"time"
)

// Every reply is delayed, arrives in order, and does not wait out the delay of an earlier reply.
func TestProxyPipelines(t *testing.T) {
	const (
		rtt      = time.Second
		requests = 20
	)
	err := withEcho(t.Context(), rtt, func(conn net.Conn) error {
		var sent, received [requests]time.Time
		for i := range byte(requests) {
			sent[i] = time.Now()
			if _, err := conn.Write([]byte{i}); err != nil {
				return err
			}
			time.Sleep(time.Millisecond) // keep the requests in separate segments
		}
		for i := range byte(requests) {
			var reply [1]byte
			if _, err := io.ReadFull(conn, reply[:]); err != nil {
				return err
			}
			received[i] = time.Now()
			if took := received[i].Sub(sent[i]); reply[0] != i || took < rtt {
				t.Errorf("request %d: got reply %d after %v, want at least %v", i, reply[0], took, rtt)
			}
			if i > 0 && received[i].Sub(received[i-1]) >= rtt {
				t.Errorf("reply %d came a whole round trip after the previous one", i)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestProxyURL(t *testing.T) {
	p, err := newProxy(t.Context(), "redlock://u:secret@127.0.0.1:1,127.0.0.1:2/0?prefix=a@b", 0)
	if err != nil {
		t.Fatal(err)
	}
	defer p.close()
	got := regexp.MustCompile(`127\.0\.0\.1:\d\d+`).ReplaceAllString(p.url, "PROXY")
	if want := "redlock://u:secret@PROXY,PROXY/0?prefix=a@b"; got != want {
		t.Errorf("URL = %q, want %q", got, want)
	}
	for _, rawURL := range []string{"redis://u:secret@127.0.0.1", "file:///locks"} {
		if _, err := newProxy(t.Context(), rawURL, 0); err == nil || strings.Contains(err.Error(), "secret") {
			t.Errorf("newProxy(%q) = %v, want an error without the password", rawURL, err)
		}
	}
}
