// Package job runs work under a lock and keeps a record of each run on the lock's server, so that
// the next holder can finish what an earlier one could not.
//
//   - Recovery: after a run fails or its process dies, [Job.Recover] runs under the next lock,
//     before any more work.
//   - Checkpoints: the work calls [Run.Save], and the next run of that period resumes from [Run.Resume].
//   - Periods: with [Job.Every], [Job.Months] or [Job.Period], a period that has succeeded is skipped
//     on all hosts.
//   - Monitoring: [Job.Status] reports on the runs without taking the lock.
//
// Recovery and work run at least once: a process can die after they finish and before that is
// recorded. Only data that commits together with a checkpoint, through [Run.SaveTx], is written
// exactly once. The package schedules nothing, and does not retry failed work.
//
// Every caller must use the key through this package. Plain [locker.Client.Do] on the same key
// excludes a job, but neither reads nor changes its record. If the server loses the record, the next
// run is like the first.
package job
