package recipes

// InUse returns the number of keys for which n keeps anything.
func (n *NamedLocks) InUse() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return len(n.keys)
}
