// Package repo checks the repository itself: its API, imports, links and manual. The tests run in the
// repository's root directory.
package repo
