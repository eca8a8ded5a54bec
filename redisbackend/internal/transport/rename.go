package transport

import (
	"context"

	"github.com/locker/locker/redisbackend/internal/script"
)

// RenamesKeys reports whether a hook of the application's client is known to change the keys of scripts,
// for example by adding a prefix. A connection without that hook would not find the Node's locks.
func (n *Node) RenamesKeys() bool { return n.renamesKeys.Load() }

// CompareKeys finds a hook that renames keys, by asking the server which key it receives. Plain is a Node
// for the same server without hooks. If n gets no reply, later calls can still reveal the hook.
func (n *Node) CompareKeys(ctx context.Context, plain *Node, store *script.Store) {
	echo := store.EchoKey()
	received := n.Do(ctx, echo)[0]
	if received.Err != nil || received.Label == echo.Keys[0] || n.RenamesKeys() {
		return
	}
	renamedByProxy := plain.Do(ctx, echo)[0].Label == received.Label
	if !renamedByProxy {
		n.renamesKeys.Store(true)
	}
}

// noteRenaming finds a hook which was added after CompareKeys, before any lock that was granted through
// it is renewed. A changed argument alone may only have been masked for a log, and a changed echo alone
// may come from a proxy.
func (n *Node) noteRenaming(cmd *command) {
	const firstKey = 3 // after EVALSHA, the script and the number of keys
	key := cmd.requests[0].call.Keys[0]
	if n.borrowed == nil || cmd.Args()[firstKey] == key {
		return
	}
	received := script.ReceivedKey(cmd.Val(), len(cmd.requests))
	if received != "" && received != key {
		n.renamesKeys.Store(true)
	}
}
