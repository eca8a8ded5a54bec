package redisbackend_test

import (
	"errors"
	"testing"
	"time"
)

func TestRepeatedTransferShortensOnlyALeaseThatNobodyHas(t *testing.T) {
	t.Parallel()
	server := start(t)
	b, other := open(t, server.URL), open(t, server.URL)
	from, to := acquire(t, other, try("k")), try("k")
	// To b, this is a call whose reply was lost.
	if _, err := other.Transfer(t.Context(), from, lasting(to, time.Hour)); err != nil {
		t.Fatal(err)
	}
	for _, ttl := range []time.Duration{10 * time.Minute, time.Minute} {
		to.Holder = ttl.String()
		_, transferErr := b.Transfer(t.Context(), from, lasting(to, ttl))
		held, err := b.Inspect(t.Context(), "k")
		err = errors.Join(transferErr, err)
		if err != nil || held.Holder != to.Holder || held.Remaining.Round(time.Minute) != 10*time.Minute {
			t.Errorf("after a repeat for %v: %+v, %v; want its label, and ten minutes", ttl, held, err)
		}
	}
}
