// Package mutation runs the conformance suite on a fake clock and an in-memory network, one check
// at a time. Command tools/mutate runs these tests against each mutant of a backend. There a check
// takes milliseconds, and a busy machine cannot make it fail.
package mutation
