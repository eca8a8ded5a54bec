package client_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/locker/locker"
)

func TestOneOfConcurrentAttachesSucceeds(t *testing.T) {
	for _, failedBefore := range []bool{false, true} {
		bubble(t, func(t *testing.T) {
			s, c := setupTransfers(t)
			ticket := detach(t, acquire(t, c), time.Hour)
			try := func() error {
				_, err := c.Attach(t.Context(), ticket)
				return err
			}
			if failedBefore {
				s.on("transfer", always(reset))
				equal(t, "attached without a reply", try() == nil, false)
			}
			s.on("transfer", always(travels(0, time.Second)))
			holders := 0
			for _, result := range []<-chan error{background(try), background(try)} {
				if <-result == nil {
					holders++
				}
			}
			equal(t, "holders", holders, 1)
			matches(t, try(), locker.ErrTicketGone)
		})
	}
}

func TestUnconfirmedUseOfATicketKeepsTheKey(t *testing.T) {
	for name, confirmed := range map[string]int{"attach": 0, "keep": 1} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				s := newSpy(t)
				c := newClient(t, keeping{inspectable{s}})
				ticket := detach(t, acquire(t, c), time.Hour)
				s.on("transfer", func(n int) fault {
					if n <= confirmed {
						return delivered
					}
					return reset
				})
				err := c.DoAttached(t.Context(), ticket, failingWork, keep)
				equal(t, "the work ran", errors.Is(err, errGateway), confirmed > 0)
				synctest.Wait()
				equal(t, "keys held", len(s.store.Holdings()), 1)
			})
		})
	}
}

func TestTicketBeyondThePermitsIsRefused(t *testing.T) {
	bubble(t, func(t *testing.T) {
		_, c := setupTransfers(t)
		two := locker.WithPermits(2)
		acquire(t, c, two)
		acquire(t, c, two)
		ticket := detach(t, acquire(t, c, locker.WithPermits(3)), time.Hour)
		_, err := c.Attach(t.Context(), ticket, two)
		equal(t, "a third holder of two permits", err == nil, false)
	})
}
