package checks

import (
	"errors"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/locker/locker"
)

// readerChecks cover shared leases.
var readerChecks = []check{{
	name:   "readers-exclusion",
	clause: "Readers hold a key together. Readers and writers exclude each other, even on one Locker.",
	needs:  needShared,
	run:    readersExclusion,
}, {
	name: "readers-release",
	clause: "Releasing or withdrawing a reader ends only that lease. A writer gets the key after the " +
		"last reader, in whatever order they leave.",
	needs: needShared,
	run:   readersRelease,
}, {
	name: "readers-expiry",
	clause: "Each reader holds the key for its own TTL. Other requests neither shorten its lease nor " +
		"keep it alive. An expired lease leaves nothing behind for a successor of the other kind.",
	needs:     needShared,
	long:      true,
	extraTime: bystanderTime,
	run:       readersExpiry,
}, {
	name:   "readers-partition",
	clause: "A waiting writer gets the key of a partitioned reader after Start + TTL, and not before.",
	needs:  needShared,
	long:   true,
	run:    readersPartition,
}, {
	name:   "readers-waiting-writer",
	clause: "A waiting writer stops new readers. They proceed when it gives up or dies.",
	needs:  needShared,
	run:    readersWaitingWriter,
}, {
	name:   "readers-queue",
	clause: "The readers that wait behind a writer are admitted together, up to the next waiting writer.",
	needs:  needShared,
	run:    readersQueue,
}, {
	name: "readers-tokens",
	clause: "A writer's token exceeds every earlier token. A reader's token is unique and exceeds " +
		"every earlier writer's.",
	needs: needShared,
	run:   readersTokens,
}, {
	name: "readers-retries",
	clause: "A repeated request is one reader. A request that arrives after its reader has ended does " +
		"not restore it or affect the next holder.",
	needs: needShared,
	run:   readersRetries,
}, {
	name:   "readers-inspect",
	clause: "Inspect and List count a key's readers and describe one of them.",
	needs:  needShared,
	run:    readersInspect,
}, {
	name:   "readers-break",
	clause: "Break revokes the reader with the given token. Other clients' readers keep the key.",
	needs:  needShared,
	run:    readersBreak,
}, {
	name:   "readers-linearizable",
	clause: "Calls by readers and writers of one key are linearizable.",
	needs:  needShared,
	long:   true,
	run:    func(t *trial) { t.linearizable(2, true) },
}}

func readersExclusion(t *trial) {
	clients, key := t.lockers(3), t.key("")
	readers := make([]reader, 12)
	t.parallel(len(readers), func(i int) { readers[i] = t.read(clients[i%len(clients)], key) })
	ctx, cancel := t.timeout(t.freed())
	defer cancel()
	lease, err := clients[0].Acquire(ctx, t.request(key, asReader, ttl(t.long)))
	if err != nil {
		t.Fatalf(Liveness, "a reader without NoWait cannot join the readers of %q: %v", key, err)
	}
	for _, l := range clients {
		t.mustBeHeld(l, key)
	}
	t.leave(readers...)
	t.mustBeHeld(clients[0], key) // its own reader is the only one
	t.release(clients[0], lease)

	writer := t.acquire(clients[0], key, ttl(t.long))
	for _, l := range clients {
		t.refusesReaders(l, key, "a writer holds it")
	}
	t.undisturbed(clients[0], writer)
}

func readersRelease(t *trial) {
	clients := t.lockers(2)
	writer, net := t.open()
	observer, _ := t.open()
	for n, order := range [][]int{{0, 1, 2}, {2, 1, 0}, {1, 2, 0}, {0, 2, 1}} {
		key := t.key(strconv.Itoa(n))
		arrived := []reader{t.read(clients[0], key), t.read(clients[1], key), t.read(clients[0], key)}
		waiter := t.queueUp(writer, net, observer, key, 1, ttl(t.long))
		readers := []reader{arrived[order[0]], arrived[order[1]], arrived[order[2]]}
		for i, r := range readers {
			t.stillRead(observer, readers[i:]...)
			if (n+i)%2 == 0 {
				t.leave(r)
			} else {
				t.release(r.l, locker.Lease{Key: key, ID: r.lease.ID})
			}
			t.ended(r, "was released or withdrawn")
		}
		t.undisturbed(writer, t.granted(waiter, "a writer gets the key after the last reader"))
	}
}

func readersExpiry(t *trial) {
	t.outlastsBystanders(true)
	t.scenarios(longReaderStays, longReaderLeaves, deadReader, renewedReaders, readerAfterWriter, readerBehindWriter, writerAfterReaders)
}

// longReaderStays lets short readers come and expire around a long one.
func longReaderStays(t *trial, key string) {
	clients := t.lockers(3)
	t.read(clients[0], key, ttl(t.TTL))
	lasting := t.read(clients[1], key)
	last := t.read(clients[2], key, ttl(t.TTL))
	t.extend(last.l, last.lease)
	t.pass(t.freed())
	t.stillRead(clients[0], lasting)
	t.leave(lasting)
	t.withdrawn(clients[0], key)
}

// longReaderLeaves verifies that the key is freed when the remaining reader expires.
func longReaderLeaves(t *trial, key string) {
	clients := t.lockers(3)
	lasting := t.read(clients[0], key)
	brief := t.read(clients[1], key, ttl(t.TTL))
	t.leave(lasting)
	t.expires(clients[2], brief.lease)
}

// deadReader abandons two readers while a third, on the Locker of one of them, is renewed.
func deadReader(t *trial, key string) {
	clients := t.lockers(2)
	alive := t.read(clients[0], key)
	dead := []reader{t.read(clients[0], key, ttl(t.TTL)), t.read(clients[1], key, ttl(t.TTL))}
	for end := time.Now().Add(t.freed()); time.Now().Before(end); t.pass(t.TTL / 5) {
		t.extend(alive.l, alive.lease)
	}
	for _, r := range dead {
		t.ended(r, "has expired")
	}
	t.leave(alive)
	t.withdrawn(clients[1], key)
}

// renewedReaders keeps readers beyond their first TTL, with batches if the backend has them.
func renewedReaders(t *trial, key string) {
	clients := t.lockers(2)
	first := t.read(clients[0], key, ttl(t.TTL))
	leases := []locker.Lease{t.read(clients[1], key, ttl(t.TTL)).lease, t.read(clients[1], key, ttl(t.TTL)).lease}
	for end := time.Now().Add(t.freed()); time.Now().Before(end); t.pass(t.TTL / 5) {
		t.extendAll(clients[1], leases)
		t.mustBeHeld(first.l, key)
	}
	t.leave(reader{clients[1], leases[0]}, reader{clients[1], leases[1]})
}

// readerAfterWriter lets a reader be the first to find that a writer has expired.
func readerAfterWriter(t *trial, key string) {
	clients := t.lockers(2)
	expired := t.acquire(clients[0], key)
	t.pass(time.Until(t.freeAt(expired)))
	lease, _ := t.freeWithin(clients[1], key, time.Now(), t.soon(), asReader, ttl(t.long))
	t.succeedsWriter(reader{clients[1], lease}, clients[0], expired)
}

// readerBehindWriter lets a reader wait until a writer expires.
func readerBehindWriter(t *trial, key string) {
	clients := t.lockers(2)
	expired := t.acquire(clients[0], key)
	ctx, cancel := t.timeout(time.Until(t.freeAt(expired)) + t.caps.Fallback + t.slack)
	defer cancel()
	lease, err := clients[1].Acquire(ctx, t.request(key, asReader, ttl(t.long)))
	if err != nil {
		t.Fatalf(Liveness, "a reader waited in vain for %q, whose writer has expired: %v", key, err)
	}
	t.succeedsWriter(reader{clients[1], lease}, clients[0], expired)
}

// succeedsWriter verifies a reader that has followed an expired writer of l.
func (t *trial) succeedsWriter(first reader, l locker.Locker, expired locker.Lease) {
	t.mustBeHeld(l, expired.Key)
	if _, err := l.Extend(t.ctx, expired); !errors.Is(err, locker.ErrLost) {
		t.Fatalf(ifSucceeded(err, Exclusion), "Extend of an expired writer returned %v while a reader held %q, want ErrLost",
			err, expired.Key)
	}
	second := t.read(l, expired.Key)
	_ = l.Release(t.ctx, expired) // only its effect matters
	t.stillRead(l, first, second)
	t.leave(first, second)
	t.withdrawn(l, expired.Key)
}

// writerAfterReaders lets a writer be the first to find that a reader has expired.
func writerAfterReaders(t *trial, key string) {
	clients := t.lockers(2)
	expired := t.read(clients[0], key, ttl(t.TTL))
	t.pass(time.Until(t.freeAt(expired.lease)))
	writer, _ := t.freeWithin(clients[1], key, time.Now(), t.soon(), ttl(t.long))
	t.refusesReaders(clients[0], key, "a writer has followed an expired reader")
	t.ended(expired, "has expired")
	t.undisturbed(clients[1], writer)
}

// readersPartition cuts off a reader whose lease is new, renewed, or granted after a wait. Its
// replies are slow, so that a Start taken from a reply is too late.
func readersPartition(t *trial) {
	const renewed, waited = 1, 2
	t.parallel(3, func(i int) {
		key := t.key(strconv.Itoa(i))
		l, net := t.open()
		other, otherNet := t.open()
		writer, writerNet := t.open()
		observer, _ := t.open()
		t.warm(l)
		net.Delay(0, t.TTL/20)

		var lease locker.Lease
		anchor := reader{l: other} // holds the key until the writer has queued
		if i == waited {
			held := t.acquire(writer, key, ttl(t.long))
			first := t.queueUp(other, otherNet, observer, key, 1, asReader, ttl(t.long))
			second := t.queueUp(l, net, observer, key, 2, asReader)
			t.release(writer, held)
			anchor.lease = t.granted(first, "a reader gets the key that a writer released")
			lease = t.granted(second, "a second reader gets the key that a writer released")
		} else {
			anchor = t.read(other, key)
			lease = t.read(l, key, ttl(t.TTL)).lease
		}
		if i == renewed {
			t.pass(t.TTL / 4)
			lease = t.extend(l, lease)
		}
		net.Cut()
		waiter := t.queueUp(writer, writerNet, observer, key, 1, ttl(t.long))
		t.leave(anchor)
		g := receive(t, waiter, t.freed()+t.caps.Fallback, "a writer gets the key of a partitioned reader")
		if early := early(lease, g.at); early > 0 {
			t.Errorf(Exclusion, "a writer acquired %q %v before the reader's TTL of %v ended", key, early, lease.TTL)
		}
		t.release(writer, g.lease)
	})
}

func readersTokens(t *trial) {
	clients, key := t.lockers(2), t.key("")
	var issued []uint64
	var lastWriter uint64
	for round := range 3 {
		readers := make([]reader, 6)
		t.parallel(len(readers), func(i int) { readers[i] = t.read(clients[i%2], key) })
		t.leave(readers[0])
		readers[0] = t.read(clients[0], key) // joins after another has left
		for _, r := range readers {
			if token := r.lease.Token; token <= lastWriter || slices.Contains(issued, token) {
				t.Errorf(Fencing, "a reader of %q got token %d; the last writer had %d, and earlier grants %d",
					key, token, lastWriter, issued)
			}
			issued = append(issued, r.lease.Token)
		}
		if round%2 == 1 {
			slices.Reverse(readers)
		}
		t.leave(readers...)
		lease := t.acquire(clients[round%2], key, ttl(t.long))
		if highest := slices.Max(issued); lease.Token <= highest {
			t.Errorf(Fencing, "a writer of %q got token %d after a reader had %d", key, lease.Token, highest)
		}
		lastWriter, issued = lease.Token, append(issued, lease.Token)
		t.release(clients[round%2], lease)
	}
}

func readersRetries(t *trial) { t.scenarios(repeatedReader, lateReader) }

func repeatedReader(t *trial, key string) {
	l, _ := t.open()
	observer, _ := t.open()
	other := t.read(observer, key)
	released, withdrawn := t.request(key, asReader, ttl(t.long)), t.request(key, asReader, ttl(t.long))
	lease := t.acquireTwice(l, released)
	for range 2 { // a repeated Release succeeds, and does not count twice
		t.release(l, lease)
		t.release(l, locker.Lease{Key: key, ID: withdrawn.ID})
		t.stillRead(l, other)
	}
	for _, req := range []locker.Request{released, withdrawn} {
		ctx, cancel := t.timeout(t.freed())
		if lease, err := l.Acquire(ctx, req); err == nil {
			t.Errorf(Hygiene, "a released or withdrawn request joined the readers of %q with token %d", key, lease.Token)
		}
		cancel()
	}
	t.leave(other)
	t.withdrawn(observer, key)
}

// lateReader uses expired readers while a writer holds the key, and while new readers do.
func lateReader(t *trial, key string) {
	l, _ := t.open()
	next, _ := t.open()
	stale := []reader{t.read(l, key, ttl(t.TTL)), t.read(l, key, ttl(t.TTL))}
	late := func(r reader) {
		t.ended(r, "has expired")
		if err := l.Release(t.ctx, r.lease); !errors.Is(err, locker.ErrLost) {
			t.Errorf(ifSucceeded(err, Hygiene), "Release of an expired reader of %q returned %v, want ErrLost", key, err)
		}
		t.release(l, locker.Lease{Key: key, ID: r.lease.ID})
	}
	writer, _ := t.freeWithin(next, key, time.Now(), t.freed(), ttl(t.long))
	late(stale[0])
	t.undisturbed(next, writer)
	successor := t.read(next, key)
	late(stale[1])
	t.stillRead(l, successor)
	t.leave(successor)
	t.withdrawn(next, key)
}

// uncontendedReader compares the fewest requests in several tries, because keepalives and new
// connections add to some of them.
func uncontendedReader(t *trial) {
	l, net := t.open()
	other, _ := t.open()
	key := t.key("")
	// gRPC adds pings and window updates at random, so count only the writes that name the key, unless
	// the backend encodes it.
	sent := net.Naming(key)
	if t.release(l, t.acquire(l, key)); sent() == 0 {
		sent = func() int64 { return net.Stats().Requests }
	}
	requests := func(key string, change ...func(*locker.Request)) int64 {
		fewest := int64(math.MaxInt64)
		for range 20 {
			before := sent()
			lease, err := l.Acquire(t.ctx, t.request(key, change...))
			if err != nil {
				t.Fatalf(Liveness, "acquiring %q, which has no writer: %v", key, err)
			}
			t.release(l, lease)
			fewest = min(fewest, sent()-before)
		}
		return fewest
	}
	limit, alone := max(2, requests(key)), requests(key, asReader)
	first := t.read(other, key)
	defer t.leave(first)
	if joining := requests(key, asReader); max(alone, joining) > limit {
		t.Errorf(Hygiene, "a reader sent %d requests for a free key and %d to join another reader, want at most %d",
			alone, joining, limit)
	}
}
