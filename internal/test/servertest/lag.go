package servertest

import (
	"bytes"
	"io"
	"time"
)

// Lag passes what it reads from r to deliver, in order, until r ends. Each read is held back for as long
// as lag says, without delaying the next: a slow server still works on many requests at once.
func Lag(r io.Reader, lag func() time.Duration, deliver func([]byte)) {
	type chunk struct {
		data []byte
		due  time.Time
	}
	chunks := make(chan chunk, 1024)
	go func() {
		defer close(chunks)
		buffer := make([]byte, 16<<10)
		for {
			n, err := r.Read(buffer)
			if err != nil {
				return
			}
			chunks <- chunk{bytes.Clone(buffer[:n]), time.Now().Add(lag())}
		}
	}()
	for c := range chunks {
		<-time.NewTimer(time.Until(c.due)).C
		deliver(c.data)
	}
}
