// Command cmd runs a peer. The tests build it inside the released source tree.
package main

import "github.com/locker/locker/internal/test/compat/peer"

func main() { peer.Main() }
