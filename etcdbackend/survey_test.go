package etcdbackend_test

import (
	"context"
	"errors"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/internal/test/servertest/quiettest"
)

// third is an endpoint that only openWithThird's dialer knows.
const third = "127.0.0.1:3"

// openWithThird opens three endpoints that lead to one server. Before each dial of the third, it calls hinder.
func openWithThird(t *testing.T, hinder func(context.Context) error) (locker.Locker, *quiettest.Log) {
	t.Helper()
	f, log := shared(t), new(quiettest.Log)
	l, err := locker.OpenLocker(t.Context(), f.server.URL+",127.0.0.1:2,"+third+"/"+f.prefix, locker.Config{
		Logger: log.Logger(),
		Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
			if addr == third {
				if err := hinder(ctx); err != nil {
					return nil, err
				}
			}
			return new(net.Dialer).DialContext(ctx, network, f.server.Addr)
		},
	})
	must(t, err)
	t.Cleanup(func() { must(t, l.Close()) })
	return l, log
}

func staySilent(ctx context.Context) error {
	<-ctx.Done()
	return ctx.Err()
}

// This test and the next are not parallel, because a delay of a second would be worth a warning.
func TestLateEndpointCausesNoWarning(t *testing.T) {
	l, log := openWithThird(t, func(ctx context.Context) error {
		pace.Sleep(ctx, 200*time.Millisecond) // Open waits half as long
		return ctx.Err()
	})
	pace.Sleep(t.Context(), pace.Silence)
	must(t, l.Close())
	log.WantEmpty(t)
}

func TestCloseBeforeAnEndpointRepliesCausesNoWarning(t *testing.T) {
	l, log := openWithThird(t, staySilent)
	must(t, l.Close())
	log.WantEmpty(t)
}

func TestFailedEndpointCausesAWarning(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name   string
		hinder func(context.Context) error
	}{
		{"refusing", func(context.Context) error { return errors.New("refused") }},
		{"silent", staySilent},
	} {
		t.Run(c.name, func(t *testing.T) {
			_, log := openWithThird(t, c.hinder)
			eventually(t, "the warning names the endpoint", func() bool {
				return strings.Contains(log.String(), "endpoints="+third+"\n")
			})
		})
	}
}
