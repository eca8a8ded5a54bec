package faultnet

// Healed is the event of Heal. Every other event is a fault.
const Healed = "network healed"

// Observe makes the Network call f with a description of each fault just before it is injected or
// healed. Step and HoldReplies are not reported. f must not call the Network.
func (n *Network) Observe(f func(event string)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.observer = f
}

func (n *Network) report(event string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.observer != nil {
		n.observer(event)
	}
}
