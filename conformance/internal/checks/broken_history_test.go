package checks

import (
	"strconv"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
)

// TestLockModel checks fixed histories. Every TTL is 100.
func TestLockModel(t *testing.T) {
	t.Parallel()
	grant := func(id string, call, over int64, token uint64) operation {
		return operation{do: "acquire", id: id, call: call, over: over, known: true, token: token, until: call + 100, ttl: 100}
	}
	held := func(id string, call, over int64) operation {
		return operation{do: "acquire", id: id, call: call, over: over, known: true, held: true, ttl: 100}
	}
	extend := func(id string, call, over int64) operation {
		return operation{do: "extend", id: id, call: call, over: over, known: true, until: call + 100, ttl: 100}
	}
	release := func(id string, call, over int64) operation {
		return operation{do: "release", id: id, call: call, over: over, known: true}
	}
	lost := func(o operation) operation {
		o.lost = true
		return o
	}
	shared := func(o operation) operation {
		o.shared = true
		return o
	}
	read := func(id string, call, over int64, token uint64) operation { return shared(grant(id, call, over, token)) }
	unknown := func(o operation) operation {
		o.known, o.over = false, never
		return o
	}
	for _, c := range []struct {
		name    string
		history []operation
		legal   bool
	}{
		{"one after the other", []operation{grant("a", 0, 1, 1), release("a", 2, 3), grant("b", 4, 5, 2)}, true},
		{"two at once", []operation{grant("a", 0, 1, 1), grant("b", 4, 5, 2)}, false},
		{"granted while it is released", []operation{grant("a", 0, 1, 1), release("a", 2, 6), grant("b", 4, 5, 2)}, true},
		{"granted after the TTL", []operation{grant("a", 0, 1, 1), grant("b", 99, 101, 2)}, true},
		{"granted before the TTL", []operation{grant("a", 0, 1, 1), grant("b", 98, 99, 2)}, false},
		{"granted before the TTL of an extended grant", []operation{grant("a", 0, 1, 1), extend("a", 50, 51), grant("b", 120, 121, 2)}, false},
		{"an extend that may have come", []operation{grant("a", 0, 1, 1), unknown(extend("a", 50, 51)), grant("b", 120, 121, 2)}, true},
		{"the same token again", []operation{grant("a", 0, 1, 1), release("a", 2, 3), grant("b", 4, 5, 1)}, false},
		{"held by nobody", []operation{grant("a", 0, 1, 1), release("a", 2, 3), held("b", 4, 5)}, false},
		{"held by one who may have been granted", []operation{unknown(grant("a", 0, 1, 0)), held("b", 4, 5)}, true},
		{"held by one who is late", []operation{grant("a", 0, 1, 1), held("b", 150, 151), extend("a", 160, 161)}, true},
		{"a release that may have come", []operation{grant("a", 0, 1, 1), unknown(release("a", 2, 3)), grant("b", 4, 5, 2)}, true},
		{"lost before the TTL", []operation{grant("a", 0, 1, 1), lost(extend("a", 50, 51))}, false},
		{"lost after the TTL", []operation{grant("a", 0, 1, 1), lost(extend("a", 150, 151)), grant("b", 152, 153, 2)}, true},
		{"extended when another holds it", []operation{grant("a", 0, 1, 1), grant("b", 110, 111, 2), extend("a", 112, 113)}, false},
		{"released when another holds it", []operation{grant("a", 0, 1, 1), grant("b", 110, 111, 2), release("a", 112, 113)}, false},
		{"a release that says lost", []operation{grant("a", 0, 1, 1), grant("b", 110, 111, 2), lost(release("a", 112, 113)), held("c", 114, 115)}, true},

		{"held by a try that is still queued", []operation{grant("a", 0, 1, 1), held("b", 2, 9), release("a", 3, 4), held("c", 5, 6)}, true},
		{"held by a try that is behind another", []operation{grant("a", 0, 1, 1), held("b", 2, 6), release("a", 3, 4), held("c", 5, 8), held("d", 7, 9)}, true},
		{"held by a try that is granted later", []operation{grant("a", 0, 9, 1), held("b", 1, 2)}, true},
		{"two tries refuse each other", []operation{held("a", 0, 3), held("b", 1, 2)}, false},
		{"two tries refuse each other after a release", []operation{grant("a", 0, 1, 1), release("a", 2, 3), held("b", 4, 7), held("c", 5, 6)}, false},
		{"held after that try has returned", []operation{grant("a", 0, 1, 1), held("b", 2, 4), release("a", 3, 4), held("c", 5, 6)}, false},

		{"a reader refused by a writer's try", []operation{read("a", 0, 1, 1), held("b", 2, 5), shared(held("c", 3, 4))}, true},
		{"a reader refused after a writer's try", []operation{read("a", 0, 1, 1), held("b", 2, 3), shared(held("c", 4, 5))}, false},
		{"a reader refused by a reader's try", []operation{read("a", 0, 5, 1), shared(held("b", 2, 3))}, false},
		{"two readers", []operation{read("a", 0, 1, 2), read("b", 2, 3, 1), held("c", 4, 5)}, true},
		{"two readers with one token", []operation{read("a", 0, 1, 1), read("b", 2, 3, 1)}, false},
		{"a reader refused by a reader", []operation{read("a", 0, 1, 1), shared(held("b", 2, 3))}, false},
		{"a reader refused by a writer that may have been granted", []operation{read("a", 0, 1, 1), unknown(grant("b", 110, 111, 0)), shared(held("c", 112, 113))}, true},
		{"a reader beside a writer", []operation{grant("a", 0, 1, 1), read("b", 2, 3, 2)}, false},
		{"a reader with an old token", []operation{grant("a", 0, 1, 2), release("a", 2, 3), read("b", 4, 5, 1)}, false},
		{"a writer after one of two readers", []operation{read("a", 0, 1, 1), read("b", 2, 3, 2), release("b", 4, 5), grant("c", 6, 7, 3)}, false},
		{"a writer after the first reader's TTL", []operation{read("a", 0, 1, 1), read("b", 50, 51, 2), grant("c", 110, 111, 3)}, false},
		{"a writer after both readers", []operation{read("a", 0, 1, 1), read("b", 50, 51, 2), release("b", 52, 53), grant("c", 110, 111, 3)}, true},
		{"a writer below a reader's token", []operation{read("a", 0, 1, 3), read("b", 2, 3, 1), grant("c", 110, 111, 2)}, false},
		{"one reader lost and one extended", []operation{read("a", 0, 1, 1), read("b", 50, 51, 2), lost(extend("a", 110, 111)), extend("b", 112, 113)}, true},
	} {
		var history []porcupine.Operation
		for i, op := range c.history {
			history = append(history, porcupine.Operation{ClientId: i, Input: op, Call: op.call, Return: op.over})
		}
		markQueueing(history)
		if got := porcupine.CheckOperations(lockModel, history); got != c.legal {
			t.Errorf("%s: legal is %t, want %t\n%v", c.name, got, c.legal, c.history)
		}
	}
}

func TestIllegalHistoryShowsTheOffendingCall(t *testing.T) {
	t.Parallel()
	s := newTestSuite(t, faultyLocker{}.harness(t))
	r := s.once(t.Context(), check{run: func(t *trial) {
		const second = int64(time.Second)
		h := &historian{t: t}
		add := func(client int, op operation) {
			op.key, op.known, op.over = "k", true, op.call+second/10
			h.ops = append(h.ops, porcupine.Operation{ClientId: client, Input: op, Call: op.call, Return: op.over})
		}
		for i := range int64(30) {
			id := strconv.FormatInt(i, 10)
			add(0, operation{do: "acquire", id: id, call: 3 * i * second, token: uint64(i + 1), until: never})
			add(0, operation{do: "release", id: id, call: (3*i + 1) * second})
		}
		add(1, operation{do: "acquire", id: "wrong", call: 29 * second, held: true})
		h.judge()
	}})
	saw(t, r, Failed, "28.000s to 28.100s  client 1: release 9: ok\n\t  29.000s to 29.100s  client 2: acquire wrong: held")
}
