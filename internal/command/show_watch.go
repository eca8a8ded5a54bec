package command

import (
	"context"
	"fmt"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/pace"
)

const (
	watchPoll = 500 * time.Millisecond
	// expirySlack is how far the end of a lease can seem to move without a renewal. Some servers report
	// whole seconds.
	expirySlack = 2 * time.Second
)

// showRenewal prints whether a lock that has just been inspected is being renewed. Not every server
// stores when a lease was renewed, so it watches for up to limit whether the lease's end moves.
func showRenewal(ctx context.Context, l locker.Locker, h holding, limit time.Duration) (err error) {
	var answer string
	switch {
	case h.parked() != "":
		answer = "no: the lock " + h.parked()
	case h.Readers > 1:
		answer = "unknown: each reader has its own lease"
	case h.Remaining == 0:
		answer = "unknown: the server reports no expiry"
	case limit == 0:
		answer = "unknown: add --watch 30s to wait for a renewal"
	default:
		answer, err = watchRenewal(ctx, l, h, limit)
	}
	if err == nil {
		_, err = fmt.Println("RENEWED ", answer)
	}
	return err
}

func watchRenewal(ctx context.Context, l locker.Locker, first holding, limit time.Duration) (string, error) {
	began := time.Now()
	lowest := first.Remaining // it must rise, because an allowance for clock skew keeps it level at first
	// A short lease that is reported in whole seconds stays level too, but then it outlives its end.
	mustEndBy := first.Remaining + time.Second + l.Capabilities().Expiry
	for pace.Sleep(ctx, watchPoll) {
		elapsed := time.Since(began) // before the request, so that a slow reply does not move the end
		inspecting, cancel := context.WithTimeout(ctx, serverTimeout)
		h, err := inspect(inspecting, l, first.Key)
		cancel()
		switch {
		case err != nil:
			return "", err
		case h.Readers > 1:
			return "unknown: more readers have arrived", nil
		case h.Token != first.Token:
			return "no: the lock expired or was released after " + shortDuration(elapsed), nil
		case h.parked() != "":
			return "no: the lock " + h.parked(), nil
		case h.Remaining > lowest && elapsed+h.Remaining > first.Remaining+expirySlack, elapsed > mustEndBy:
			return "yes: the holder's process is alive", nil
		case elapsed >= limit:
			return fmt.Sprintf("not seen within %v; the lock expires in %s unless renewed", limit, shortDuration(h.Remaining)), nil
		}
		lowest = min(lowest, h.Remaining)
	}
	return "", ctx.Err()
}
