package checks

import (
	"errors"
	"slices"
	"strconv"

	"github.com/locker/locker"
)

func readersInspect(t *trial) {
	clients, key := t.lockers(2), t.key("")
	observer, _ := t.open()
	inspector := can[locker.Inspector](t, observer, "Inspector")
	var readers []reader
	describes := func(method string, h locker.Holding) {
		if h.Readers != len(readers) || !slices.ContainsFunc(readers, func(r reader) bool {
			return h.Token == r.lease.Token && (h.ID == r.lease.ID || h.ID == "") && h.Holder == t.told(r.lease.Holder)
		}) {
			t.Errorf(Hygiene, "%s returned %+v, want one of the %d readers of %q", method, h, len(readers), key)
		}
	}
	for i := range 3 {
		readers = append(readers, t.read(clients[i%2], key, labelled("reader "+strconv.Itoa(i))))
	}
	for ; len(readers) > 0; readers = readers[1:] {
		h, err := inspector.Inspect(t.ctx, key)
		if t.supported(err) != nil {
			t.Fatalf(Liveness, "inspect: %v", err)
		}
		describes("Inspect", h)
		if lister, ok := locker.As[locker.Lister](observer); ok && len(readers) == 2 {
			describes("List", t.findListed(lister, key))
		}
		t.leave(readers[0])
	}
	if h := t.inspect(observer, key); h.Token != 0 || h.Readers != 0 {
		t.Errorf(Hygiene, "Inspect returned %+v after the last reader left", h)
	}
	writer := t.acquire(clients[0], key, ttl(t.long))
	if h := t.inspect(observer, key); h.Token != writer.Token || h.Readers != 0 {
		t.Errorf(Hygiene, "Inspect returned %+v, want the writer with token %d and no readers", h, writer.Token)
	}
	t.release(clients[0], writer)
}

// findListed returns what List yields for key.
func (t *trial) findListed(lister locker.Lister, key string) locker.Holding {
	for h, err := range lister.List(t.ctx) {
		if t.supported(err) != nil {
			t.Fatalf(Liveness, "list: %v", err)
		}
		if h.Key == key {
			return h
		}
	}
	return locker.Holding{}
}

func readersBreak(t *trial) {
	writer, net := t.open()
	observer, _ := t.open()
	breaker := can[locker.Breaker](t, observer, "Breaker")
	key := t.key("")
	var readers []reader
	var losses []chan locker.Reason
	for _, l := range t.lockers(3) { // one each, because Break may end a whole session
		lost := make(chan locker.Reason, 8)
		losses = append(losses, lost)
		readers = append(readers, t.read(l, key, func(req *locker.Request) {
			req.Lost = func(reason locker.Reason) { lost <- reason }
		}))
	}
	waiter := t.queueUp(writer, net, observer, key, 1, ttl(t.long))
	order := []int{1, 0, 2}
	for n, i := range order {
		for _, j := range order[n:] {
			t.stillRead(observer, readers[j])
			if len(losses[j]) > 0 {
				t.Errorf(Hygiene, "Lost was called for a reader of %q that was not revoked", key)
			}
		}
		held := locker.Holding{Key: key, Token: readers[i].lease.Token}
		t.journal.revokeReader(readers[i].lease)
		if err := t.supported(breaker.Break(t.ctx, held)); err != nil {
			t.Fatalf(Liveness, "Break with a reader's token: %v", err)
		}
		if t.caps.ReportsLoss {
			receive(t, losses[i], t.soon(), "Request.Lost is called for a revoked reader")
		}
		t.ended(readers[i], "was revoked")
		if err := breaker.Break(t.ctx, held); !errors.Is(err, locker.ErrLost) {
			t.Errorf(ifSucceeded(err, Hygiene), "a second Break returned %v, want ErrLost", err)
		}
	}
	t.undisturbed(writer, t.granted(waiter, "a writer gets the key after the last reader was revoked"))
}
