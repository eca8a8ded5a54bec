// Package s3backend keeps locks in an Amazon S3 bucket, or on a compatible server that supports
// conditional writes. It is a separate module, so that only its users depend on the AWS SDK.
//
// Each key is one small object. Only the server's clock decides when a lease expires. Waiters poll,
// and are not queued.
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
//	poll            Options.PollInterval
//	clock_skew      Options.ClockSkew
//	cleanup         Options.Cleanup
//	sse             Options.Encryption
//	sse_kms_key_id  Options.KMSKeyID
//
// [The guide] has the IAM policy and the number of billed requests.
//
// [The guide]: https://github.com/locker/locker/blob/main/docs/s3.md
package s3backend
