package command

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/lockurl"
	"github.com/locker/locker/internal/ticket"
	"github.com/locker/locker/pgbackend"
)

// holding is what a backend knows about a key.
type holding struct {
	locker.Holding
	session *pgbackend.Session // the holder of a PostgreSQL advisory lock
}

func (h holding) held() bool { return h.Token != 0 || h.session != nil }

// holder describes the holder for a terminal.
func (h holding) holder() string {
	if h.session == nil {
		return cmp.Or(display(h.Holder), "an unknown client")
	}
	text := fmt.Sprint("session ", h.session.PID)
	if h.session.Addr != "" {
		text += " from " + h.session.Addr
	}
	name := h.session.Label
	if h.session.TTL > 0 { // the label is "locker hold 15000ms NAME"
		_, name, _ = strings.Cut(name, "ms ")
	}
	if name != "" {
		text += ": " + name
	}
	return display(text)
}

// parked says what a lock does that by design no process renews. For any other lock it returns "".
func (h holding) parked() string {
	switch id := ticket.ID(h.ID); {
	case id.IsDetached():
		return "waits for a step"
	case id.IsRevoked():
		return "is revoked"
	}
	return ""
}

// holders is like holder, but also counts the readers, and marks a parked lock.
func (h holding) holders() string {
	if state := h.parked(); state != "" {
		return fmt.Sprintf("%s (%s)", h.holder(), state)
	}
	switch h.Readers {
	case 0:
		return h.holder()
	case 1:
		return "1 reader: " + h.holder()
	}
	return fmt.Sprintf("%d readers, such as %s", h.Readers, h.holder())
}

// openToInspect opens the backend for the commands that must create nothing.
func openToInspect(ctx context.Context, cmd *cli.Command) (locker.Locker, error) {
	t, err := sharedTarget(cmd)
	if err != nil {
		return nil, err
	}
	return t.withoutDDL().open(ctx, nil)
}

func inspect(ctx context.Context, l locker.Locker, key string) (h holding, err error) {
	inspector, ok := locker.As[locker.Inspector](l)
	if !ok {
		return h, usagef("this backend cannot report who holds a lock")
	}
	h.Holding, err = inspector.Inspect(ctx, key)
	// PostgreSQL returns ErrUnsupported for a lock without a token, such as one from LockTx.
	if pg, ok := locker.As[*pgbackend.Backend](l); ok && (h.held() || errors.Is(err, errors.ErrUnsupported)) {
		session, held, err := pg.InspectSession(ctx, key)
		if !held {
			return holding{Holding: locker.Holding{Key: key}}, err
		}
		if h.Token == 0 {
			h.Key, h.Waiters = key, -1
		}
		h.session = &session
		return h, err
	}
	return h, err
}

// list returns the held locks, sorted by key. After an error it returns those found so far.
func list(ctx context.Context, l locker.Locker) (all []holding, err error) {
	lister, ok := locker.As[locker.Lister](l)
	if !ok {
		return nil, usagef("the %s backend cannot list its locks; name a key", l.Capabilities().Backend)
	}
	for h, listErr := range lister.List(ctx) {
		if err = listErr; err != nil {
			break
		}
		all = append(all, holding{Holding: h})
	}
	slices.SortFunc(all, func(a, b holding) int { return cmp.Compare(a.Key, b.Key) })
	return slices.CompactFunc(all, func(a, b holding) bool { return a.Key == b.Key }), err
}

// adviseIfURL only advises, because a URL is a valid key.
func adviseIfURL(key string) {
	if lockurl.LooksLikeURL(key) {
		advise("the argument is used as a key; did you mean --url %s?", key)
	}
}
