package checks

import (
	"context"

	"github.com/locker/locker"
)

func readersWaitingWriter(t *trial) { t.scenarios(writerGivesUp, writerDies) }

func writerGivesUp(t *trial, key string) {
	first, firstNet := t.open()
	second, secondNet := t.open()
	writer, net := t.open()
	observer, _ := t.open()
	holder := t.read(first, key)

	ctx, giveUp := context.WithCancel(t.ctx)
	defer giveUp()
	req, result := t.request(key, ttl(t.long)), make(chan error, 1)
	before := t.beforeWait(observer, key, writer, net)
	t.spawn(func() { _, err := writer.Acquire(ctx, req); result <- err })
	t.waiting(observer, key, 1, before)
	t.stopsReaders(observer, key)
	for _, l := range []locker.Locker{first, second, writer} {
		t.refusesReaders(l, key, "a writer waits for it")
	}
	t.stillRead(observer, holder)
	if t.failed() {
		return
	}

	own := t.queueUp(first, firstNet, observer, key, 2, asReader, ttl(t.long))
	other := t.queueUp(second, secondNet, observer, key, 3, asReader, ttl(t.long))
	giveUp()
	if err := receive(t, result, t.freed(), "a canceled wait returns"); err == nil {
		t.Fatalf(t.journal.classify(key), "a writer acquired %q while a reader held it", key)
	}
	t.release(writer, locker.Lease{Key: key, ID: req.ID})
	const what = "a waiting reader joins the others after the writer gave up"
	t.leave(reader{first, t.granted(own, what)}, reader{second, t.granted(other, what)}, t.read(writer, key), holder)
}

// stopsReaders waits until a reader is refused, if the backend cannot count waiters. A silent writer
// may only be slow, but a refusal shows that it has queued.
func (t *trial) stopsReaders(observer locker.Locker, key string) {
	if t.inspect(observer, key).Waiters >= 0 {
		return
	}
	t.eventually(t.TTL+t.slack, "a waiting writer stops new readers", func() bool {
		lease, held := t.try(observer, key, asReader, ttl(t.long))
		if !held {
			t.release(observer, lease)
			t.pass(t.TTL / 20) // so that these readers do not keep the writer's request from landing
		}
		return held
	})
}

func writerDies(t *trial, key string) {
	first, _ := t.open()
	second, net := t.open()
	observer, _ := t.open()
	holder := t.read(first, key)
	dead := t.lineUp(1, observer, key)
	waiter := t.queueUp(second, net, observer, key, 2, asReader, ttl(t.long))
	dead.net.Cut()
	t.leave(holder) // a backend may notice a dead waiter only when it is first in the queue
	t.release(second, t.granted(waiter, "a reader gets the key after a dead writer"))
}

func readersQueue(t *trial) {
	a, aNet := t.open()
	b, bNet := t.open()
	writer, writerNet := t.open()
	observer, _ := t.open()
	key := t.key("")
	held := t.acquire(writer, key, ttl(t.long))
	c, cNet := a, aNet
	if !t.caps.Fair { // the readers of one Locker may then share a position in the queue
		c, cNet = t.open()
	}
	readers := []reader{{l: a}, {l: b}, {l: c}}
	var waiters []<-chan grant
	for i, net := range []*Network{aNet, bNet, cNet} {
		waiters = append(waiters, t.queueUp(readers[i].l, net, observer, key, i+1, asReader, ttl(t.long)))
	}
	var nextWriter, lastReader <-chan grant
	if t.caps.Fair {
		nextWriter = t.queueUp(writer, writerNet, observer, key, len(readers)+1, ttl(t.long))
		lastReader = t.queueUp(a, aNet, observer, key, len(readers)+2, asReader, ttl(t.long))
	}
	t.release(writer, held)
	for i, waiter := range waiters {
		readers[i].lease = t.granted(waiter, "every reader behind a writer gets the key")
	}
	t.stillRead(observer, readers...)
	t.leave(readers...)
	if t.caps.Fair {
		t.undisturbed(writer, t.granted(nextWriter, "a writer gets the key before the reader behind it"))
		t.release(a, t.granted(lastReader, "a reader gets the key that a writer released"))
	}
}
