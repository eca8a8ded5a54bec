// Package compat tests the working tree against the releases, which it builds from git history.
// The public API must stay compatible, processes of both versions must be able to share locks and
// guard values, and the command must treat its input as each release did. The black-box tests of
// the latest release must still pass, and seeded workloads and outages must go about as well as
// they did in it. The flag -older extends these three comparisons to older releases. Without it,
// only the first release of each data format and the latest are built. The gate passes
// -first-and-latest, to build only two.
//
// The sources of the releases stay in locker-compat under [os.UserCacheDir], to keep builds quick.
//
// The tests need LOCKER_TEST_LONG=1. They are skipped if the history is missing, unless
// LOCKER_TEST_REQUIRE names "history". To test one backend, other input or some workloads:
//
//	go test ./internal/test/compat -run 'TestMixedVersions/^etcd$'
//	go test ./internal/test/compat -run TestCommand -seed 7
//	go test ./internal/test/compat -run TestWorkloads -v -workloads rival/polling
package compat
