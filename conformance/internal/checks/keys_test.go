package checks

import "testing"

// TestHashtext compares with results from PostgreSQL.
func TestHashtext(t *testing.T) {
	t.Parallel()
	for key, want := range map[string]int32{
		"": -1477818771, "a": 1075015857, "invoice/42": -230029760, "twelve bytes": 652846557, "thirteen bytes": -253823085,
		"é and more than twelve bytes of it": 1845731385,
	} {
		if got := int32(hashtext(key)); got != want {
			t.Errorf("hashtext(%q) is %d, want %d", key, got, want)
		}
	}
}
