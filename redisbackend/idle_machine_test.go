package redisbackend_test

import (
	"testing"

	"github.com/locker/locker/internal/test/servertest"
)

// The conformance suites would delay the calls that these tests time, and keep Sentinels from agreeing.
// So the tests run beside each other, because they mostly wait, but beside nothing else.
func TestOnIdleMachine(t *testing.T) {
	servertest.Long(t)
	t.Run("ClusterHungServer", testClusterHungServer)
	t.Run("LostWakeUpsAmongNewcomers", testLostWakeUpsAmongNewcomers)
	t.Run("RedlockQuarantine", testRedlockQuarantine)
	t.Run("RedlockWakeUps", testRedlockWakeUps)
	t.Run("SentinelFailoverWithWaiters", testSentinelFailoverWithWaiters)
}
