// Package compat tests the working tree against the released version, which it builds from git
// history. The public API must stay compatible, and processes of both versions must be able to
// share locks and guard values.
//
// The tests need LOCKER_TEST_LONG=1. They are skipped if the history is missing, unless
// LOCKER_TEST_REQUIRE names "history". To test one backend:
//
//	go test ./internal/compat -run 'TestMixedVersions/^etcd$'
package compat
