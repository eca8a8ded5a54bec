package s3backend_test

import (
	"testing"
	"time"

	"github.com/locker/locker/internal/routine/outagetest"
)

func TestOutageEndsCalls(t *testing.T) {
	m := startMock(t)
	outagetest.Row{Root: "..", Name: "Kubernetes, S3", Slack: time.Second}.VerifyHTTP(t, m.url, m)
}

func TestIdleConnectionIsKept(t *testing.T) {
	m := startMock(t)
	outagetest.KeepsIdleConnection(t, m.url, m)
}
