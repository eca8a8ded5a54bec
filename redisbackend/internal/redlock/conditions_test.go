package redlock

import (
	"errors"
	"testing"
	"time"

	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/redisbackend/internal/script"
)

func TestRenewalStaysWithinTheQuarantine(t *testing.T) {
	t.Parallel()
	c := claimWithoutVotes(t)
	lease := script.Lease(c.vote.Request, 1, time.Now())
	lease.TTL = c.group.Quarantine
	if _, err := c.Extend(t.Context(), lease); !errors.Is(err, errors.ErrUnsupported) {
		t.Errorf("a renewal for the whole quarantine was not refused: %v", err)
	}
}

// The yield of one attempt arrives after the next has won.
func TestEachAttemptHasItsOwnNumber(t *testing.T) {
	t.Parallel()
	c := claimWithoutVotes(t)
	c.group.proposed = script.Time(time.Now().Add(time.Hour).UnixMicro()) // as after the clocks were set back
	c.vote.Attempt = c.group.propose()
	late := c.group.Store.Yield(c.vote)
	v, err := c.attempt(t.Context())
	servertest.Must(t, errors.Join(err, v.Refusal))
	for _, s := range c.group.servers {
		if call(t, s, late).Status != script.Skipped {
			t.Error("an earlier attempt's yield has returned a vote that counts")
		}
	}
}
