package s3backend_test

import (
	"testing"

	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/internal/test/servertest/outagetest"
)

func TestOutageEndsCalls(t *testing.T) {
	m := startMock(t)
	faketime.Test(t, func(t *testing.T) {
		outagetest.Row{Name: "Kubernetes, S3"}.VerifyHTTP(t, m.url, m)
	})
}

func TestIdleConnectionIsKept(t *testing.T) {
	m := startMock(t)
	faketime.Test(t, func(t *testing.T) {
		outagetest.KeepsIdleConnection(t, m.url, m)
	})
}

func TestCallersThatGiveUp(t *testing.T) {
	m := startMock(t)
	faketime.Test(t, func(t *testing.T) { outagetest.ServesPatientCallers(t, m.url, m) })
	faketime.Test(t, func(t *testing.T) { outagetest.WithdrawsAfterPause(t, m.url, m) })
}
