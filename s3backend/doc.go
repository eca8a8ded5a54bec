// Package s3backend keeps locks in an Amazon S3 bucket, or on a compatible server that supports
// conditional writes. It is a separate module, so that only its users depend on the AWS SDK.
//
// Each key is one small object. Only the server's clock decides when a lease expires. Waiters poll,
// and are not queued.
//
// # Example
//
//	client, err := locker.Open(ctx, "s3://bucket/locks")
//	if err != nil {
//		return err
//	}
//	err = client.Do(ctx, "invoice/42", sendInvoice)
//
// # URL
//
// Importing the package registers this scheme:
//
//	s3://bucket/prefix?region=eu-west-1
//
// Credentials and other settings come from the SDK's default configuration. The parameters are:
//
//	region          overrides the configured region
//	endpoint        the URL of a compatible server
//	path_style      true puts the bucket in the path; the default is true only with an endpoint
//	poll            Options.PollInterval, 1s by default: how late a waiter can get a free lock
//	clock_skew      Options.ClockSkew, 1s by default
//	cleanup         Options.Cleanup
//	sse             Options.Encryption: AES256, aws:kms or aws:kms:dsse
//	sse_kms_key_id  Options.KMSKeyID
//
// [The guide] has the IAM policy and the number of billed requests.
//
// # Assumptions
//
// The backend assumes consistent reads and atomic conditional writes, and with [Options.Cleanup] or
// Forget, atomic conditional deletes. [New] detects a server that ignores the conditions of a write, but
// cannot prove atomicity. Nothing else may revoke a lock or delete its object. The servers' clocks must
// agree within [Options.ClockSkew], and must not jump forward or go back behind a deleted token.
//
// [safety.go] says why locks are safe under these assumptions.
//
// [The guide]: https://github.com/locker/locker/blob/main/docs/s3.md
// [safety.go]: https://github.com/locker/locker/blob/main/s3backend/safety.go
package s3backend
