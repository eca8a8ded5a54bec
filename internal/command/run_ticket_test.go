package command

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/ticket"
	"github.com/locker/locker/membackend"
)

// overtaken is a backend that calls overtake between an inspection and its reply.
type overtaken struct {
	locker.Locker
	overtake func()
}

func (o overtaken) Unwrap() locker.Locker { return o.Locker }

func (o overtaken) Inspect(ctx context.Context, key string) (locker.Holding, error) {
	defer o.overtake()
	return o.Locker.(locker.Inspector).Inspect(ctx, key)
}

// Two steps see the lock detached, and the other one attaches it first.
func TestStepIsOvertaken(t *testing.T) {
	for wait, want := range map[time.Duration]error{0: errStepRuns, time.Minute: nil} {
		faketime.Test(t, func(t *testing.T) {
			ctx, memory := t.Context(), membackend.New()
			defer memory.Close()
			other, err := locker.New(memory)
			servertest.Must(t, err)
			defer other.Close()
			lock, err := other.Acquire(ctx, "k")
			servertest.Must(t, err)
			text, err := lock.Detach(ctx, time.Hour)
			servertest.Must(t, err)
			fields, err := ticket.Parse(string(text))
			servertest.Must(t, err)

			client, err := locker.New(overtaken{memory, sync.OnceFunc(func() {
				step, err := other.Attach(ctx, text)
				servertest.Must(t, err)
				time.AfterFunc(time.Second, func() { _, _ = step.Detach(ctx, time.Hour) })
			})})
			servertest.Must(t, err)
			defer client.Close()
			j := &job{runOptions: runOptions{key: "k", ticket: &fields, ttl: time.Minute, wait: wait}}
			err = j.underTicket(ctx, client, func(context.Context, map[string]*locker.Lock) error { return nil })
			if !errors.Is(err, want) {
				t.Errorf("--wait %v: got %v, want %v", wait, err, want)
			}
		})
	}
}

func TestReleaseOutlastsAShortOutage(t *testing.T) {
	for outage, want := range map[time.Duration]error{10 * time.Second: nil, time.Minute: locker.ErrUnavailable} {
		faketime.Test(t, func(t *testing.T) {
			store := membackend.NewStore()
			client, err := locker.New(store.Locker())
			servertest.Must(t, err)
			defer client.Close()
			lock, err := client.Acquire(t.Context(), "k")
			servertest.Must(t, err)
			text, err := lock.Detach(t.Context(), time.Hour)
			servertest.Must(t, err)
			fields, err := ticket.Parse(string(text))
			servertest.Must(t, err)

			store.SetAvailable(false)
			time.AfterFunc(outage, func() { store.SetAvailable(true) })
			err = releaseTicket(t.Context(), client.Locker(), "", fields)
			if freed := len(store.Holdings()) == 0; !errors.Is(err, want) || freed != (want == nil) {
				t.Errorf("an outage of %v: got %v, want %v; freed: %v", outage, err, want, freed)
			}
		})
	}
}
