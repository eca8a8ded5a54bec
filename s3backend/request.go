package s3backend

import (
	"context"
	"errors"
	"net/http"
	"sync"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
)

// send calls request once, with a place in the limiter, and classifies its error.
func send[T any](ctx context.Context, s *store, update bool, request func(context.Context) (T, error)) (T, error) {
	return casbackend.Send(ctx, s.limiter, update, func(ctx context.Context) (T, error) {
		result, err := request(ctx)
		s.prepareRepeat(err)
		return result, s.explain(err)
	})
}

// sendRead is send for a request that changes nothing. It repeats it after a transient error.
func sendRead[T any](ctx context.Context, s *store, request func(context.Context) (T, error)) (result T, err error) {
	err = s.limiter.Repeat(ctx, func(ctx context.Context) error {
		result, err = send(ctx, s, false, request)
		if errors.Is(err, casbackend.ErrConflict) {
			return transient{unavailable(errors.New("the server reported a conflict with a read"))}
		}
		return err
	})
	return result, err
}

// reconnect is the limiter's probe.
func (s *store) reconnect(ctx context.Context) error {
	s.conns.closeIdle()
	_, err := s.fetch(ctx, s.dir+probeName)
	if err = s.explain(err); errors.Is(err, locker.ErrUnavailable) {
		return err
	}
	return ctx.Err() // any other result is a reply
}

// prepareRepeat keeps the next request from failing in the same way as the one that has returned err.
func (s *store) prepareRepeat(err error) {
	switch {
	case hasExpiredCredentials(err):
		if cache, ok := s.client.Options().Credentials.(*aws.CredentialsCache); ok && s.remedies.draw() {
			cache.Invalidate()
		}
	case httpStatus(err) >= http.StatusInternalServerError, httpStatus(err) == http.StatusTooManyRequests:
		if s.remedies.draw() {
			s.conns.closeIdle() // the endpoint's name may also lead to a healthy server
		}
	}
}

// New connections and credentials do not help if every server fails. So after a burst, the store gets
// them only once in each interval.
const (
	remedyBurst    = 6
	remedyInterval = 2 * time.Second
)

// remedyBudget is a token bucket. The zero value is full.
type remedyBudget struct {
	mu   sync.Mutex
	full time.Time // when the whole burst is available again
}

func (b *remedyBudget) draw() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	owed := max(0, time.Until(b.full)) + remedyInterval
	if owed > remedyBurst*remedyInterval {
		return false
	}
	b.full = time.Now().Add(owed)
	return true
}
