// Package jobfaults tests package job on real servers, with worker processes that are killed, paused
// and partitioned at random points. It has only tests.
package jobfaults
