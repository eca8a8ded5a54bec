// Package guards runs one table of cases against every guard, and says why the guards are safe.
//
// # Why it is safe
//
// It assumes that every writer of a resource uses the same guard and key, with tokens of one lock, and
// that nobody deletes a recorded token. A server must keep what it has acknowledged, and a disk what it
// has synced. In SQL, the guard comes first in the transaction, and the caller rolls back after an
// error. A guard in memory protects only what ends with its process.
//
// Every guard compares the token with the highest, records it, and reads or writes, all in one step
// that excludes the key's other calls. So no lower token passes after a higher one is recorded. In SQL,
// that is once its transaction commits: after a rollback, a lower token passes again. A caller that relies
// on a guarded read must therefore commit it. The table internal/test/safety/guards.txt removes each
// condition.
//
//   - In memory, the step is under the key's mutex. The token counts even if the write fails. Checks:
//     TestGuards, TestGuardHoldsBackANewerWrite.
//   - For a file, the step is under the flock of its token file. That holds up to 20 digits, and
//     refuses all calls if it is damaged. No caller can name it as a guarded file. Checks: TestGuards,
//     TestGuard.
//   - A token file is written and synced with its directory before each access, even if it has that
//     token already. So a crash of the host cannot keep a write and forget its token. Checks:
//     TestGuardSyncsTheTokenBeforeItsUse.
//   - On Redis, the step is one script, and the token is in one hash with the value. Tokens are
//     compared by length and then as text, which is exact for every uint64. Checks: TestGuards.
//   - On etcd, the step is one transaction. The server compares bytes, so every token is padded to 20
//     digits. Checks: TestGuards.
//   - In pgbackend, the step is the caller's transaction. One statement locks the key's row until its
//     end, and changes no row for a lower token. A token above 2^53 is refused, so none overflows the
//     column. Checks: TestGuards.
//   - In sqlbackend, the step and the limit are the same. The row keeps the greater token, which the
//     guard then compares. On MySQL it reads that with FOR UPDATE, because the transaction's snapshot
//     may be older. Checks: TestGuards, TestMariaDB.
package guards
