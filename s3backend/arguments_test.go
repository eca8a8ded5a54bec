package s3backend_test

import (
	"testing"
	"unsafe"

	"github.com/locker/locker/s3backend"
)

// Fiber overwrites a string's memory when its handler has returned.
func TestNewCopiesItsArguments(t *testing.T) {
	t.Parallel()
	m := newMock()
	defer m.Close()
	buffer := []byte("bucket")
	b, err := s3backend.New(t.Context(), ownClient(m), unsafe.String(&buffer[0], len(buffer)), s3backend.Options{Prefix: "app"})
	want(t, err, nil)
	defer b.Close()
	copy(buffer, "others")
	useEveryCall(t, b)
}
