package sqlbackend

// Store exposes the table to tests.
type Store = store

func (b *Backend) Store() *Store { return b.store }
