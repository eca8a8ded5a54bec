// Package locker provides distributed locks with automatic renewal and fencing tokens. If renewal
// fails, your context is canceled before another process can acquire the lock.
//
// # Usage
//
// Import a backend, create one [Client] with [Open], and run the work with [Client.Do]:
//
//	import _ "github.com/locker/locker/redisbackend"
//
//	client, err := locker.Open(ctx, url) // such as "redis://localhost:6379"
//	if err != nil {
//		return err
//	}
//	defer func() {
//		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
//		defer cancel()
//		_ = client.Shutdown(ctx)
//	}()
//
//	return client.Do(ctx, "invoice/42", func(ctx context.Context, lock *locker.Lock) error {
//		return sendInvoice(ctx, lock.Token()) // ctx is canceled if the lock is lost
//	})
//
// Do waits for the lock, renews it while the function runs, and releases it. [WithWait] limits the
// wait, and [WithNoWait] tries once. Use [Client.Acquire] for a lock that outlives one function.
// Locks are not reentrant.
//
// # API for applications
//
// Most programs need only [Client], [Lock] and the [Option] values, whose names start with With.
//
//   - One lock: [Client.Do], or [Client.Acquire] and [Lock.Release].
//   - Several keys: [Client.DoAll].
//   - Readers and writers: [WithShared].
//   - A semaphore: [WithPermits].
//   - Leader election: [Client.Lead] elects a leader, and [Client.Watch] follows it.
//   - Handing a lock to another process: [Lock.Detach] and [Client.Attach].
//   - Administration: [Client.Inspect], [Client.List] and [Client.Break].
//   - Services: [Client.Ping] for readiness, [WithObserver] for metrics, and [Client.Shutdown] to
//     let running work finish.
//   - Jobs: package [github.com/locker/locker/job] lets the next holder recover and resume
//     unfinished work, and runs work once per period.
//
// # API for backend authors
//
// Applications can skip the following, and every rule that is written with MUST or SHOULD.
//
//   - The contract: [Locker], with [Request] and [Lease]. A backend declares its guarantees in
//     [Capabilities].
//   - Optional features: [Inspector], [Lister], [Breaker], [Reviewer], [Transferer], [RecordStore]
//     and [TxRecordStore].
//   - Optional ways to reduce or limit load: [BatchExtender], [BatchInspector], [Sharder] and
//     [Refuser].
//   - URL schemes: [Register] and [Config].
//   - Wrappers: [OpenLocker] and [As]; see [Wrapping a backend].
//
// To add a backend, implement Locker, or give [github.com/locker/locker/casbackend] a store
// with compare-and-swap. Test it with [github.com/locker/locker/conformance].
//
// # Backends
//
// Each backend is a package that registers its URL schemes when it is imported:
//
//   - [github.com/locker/locker/redisbackend]: Redis and Valkey, including Sentinel, Cluster and
//     Redlock.
//   - [github.com/locker/locker/etcdbackend]: etcd.
//   - [github.com/locker/locker/pgbackend]: PostgreSQL advisory locks.
//   - [github.com/locker/locker/sqlbackend]: a table in PostgreSQL, MySQL or MariaDB. Its
//     subpackages postgres and mysql register the schemes.
//   - [github.com/locker/locker/kubebackend]: Kubernetes Leases.
//   - [github.com/locker/locker/s3backend]: objects in an S3 bucket. It is a module of its own.
//   - [github.com/locker/locker/filebackend]: files, for processes on one host.
//   - [github.com/locker/locker/membackend]: memory, for tests.
//
// To use an existing driver client, call the backend's constructor and pass the result to [New].
// Backends differ in fairness and in the faults that they survive; see [Capabilities] and the
// [guarantees] page.
//
// # Lock lifetime
//
// A lock is a lease: the server frees it unless it is renewed within its TTL. By default the TTL is
// 15 seconds and the Client renews every 5 seconds. The TTL does not limit the work. It determines
// how long other clients wait after a holder dies.
//
// A [Lock] is valid until its deadline: the time at which the last successful acquire or renewal
// was sent, plus the TTL, minus a safety margin. The deadline therefore passes before the server
// expires the lease, without any need for synchronized clocks. Use [WithMargin] if the work needs
// time to stop.
//
// If the deadline passes or the server reports that the lock is gone, the lock is lost. Its context
// is canceled, and [context.Cause] returns a [*LostError]. Do waits for the work to return, and
// then calls the function set by [WithCompensation].
//
// # Fencing
//
// Cancellation cannot stop a write that is already in flight, or that a paused process sends when
// it resumes. Some faults, listed in a backend's [EarlyFree] set, also free a lock before its
// deadline. In both cases an old holder can write after a new one has started.
//
// To be safe against that, present [Lock.Token] to the resource before you read what you will
// change, and again with each write. Tokens increase with every grant of a key, so the resource can
// reject any token lower than the highest it has seen. [Guard] does this for a resource in memory,
// and backends provide guards for the data on their servers.
//
// # Errors
//
// Test errors with [errors.Is]:
//
//   - [ErrHeld]: the key has another holder. A [*HeldError] has the details.
//   - [ErrUnavailable]: the server cannot be reached or cannot serve requests. A retry may succeed.
//   - [ErrLost]: the lock was lost. Do returns a [*DoError], even if the work succeeded.
//   - [ErrStaleToken]: a guard rejected a write.
//   - [ErrClosed]: the Client is closed or shutting down.
//
// An error can match more than one target. A wait for a held key that times out matches both
// ErrHeld and [context.DeadlineExceeded].
//
// # Testing
//
// Import membackend and open "mem://NAME" to test without a server. That backend works with
// [testing/synctest], so tests need not wait for real TTLs. It can also revoke locks and inject
// faults, to exercise the code that handles a loss.
//
// [guarantees]: https://github.com/locker/locker/blob/main/docs/guarantees.md
// [Wrapping a backend]: https://github.com/locker/locker/blob/main/docs/writing-a-backend.md#wrapping-a-backend
package locker
