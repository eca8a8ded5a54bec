//go:build !unix

package checks

// stop skips the check: processes cannot be stopped here.
func (c *child) stop() { c.t.Skipf("this system cannot stop a process") }

func (c *child) resume() {}
