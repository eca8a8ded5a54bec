package kubebackend_test

import (
	"testing"

	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/internal/test/servertest/outagetest"
)

// pipedURL names a server that is never dialed.
const pipedURL = "kubernetes://jobs?server=http://127.0.0.1:1"

func TestOutageEndsCalls(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		outagetest.Row{Name: "Kubernetes, S3"}.VerifyHTTP(t, pipedURL, newMock())
	})
}

func TestIdleConnectionIsKept(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		outagetest.KeepsIdleConnection(t, pipedURL, newMock())
	})
}

func TestCallersThatGiveUp(t *testing.T) {
	faketime.Test(t, func(t *testing.T) { outagetest.ServesPatientCallers(t, pipedURL, newMock()) })
	faketime.Test(t, func(t *testing.T) { outagetest.WithdrawsAfterPause(t, pipedURL, newMock()) })
}
