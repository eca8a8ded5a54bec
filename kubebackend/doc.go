// Package kubebackend keeps locks in Kubernetes Leases, so that pods need no other server.
// It uses only net/http.
//
// # Example
//
//	client, err := locker.Open(ctx, "kubernetes://")
//	if err != nil {
//		return err
//	}
//	err = client.Do(ctx, "invoice/42", sendInvoice)
//
// # URL
//
//	kubernetes://[NAMESPACE][?PARAMETERS]
//
// In a pod, the backend uses the service account, and its namespace by default. It follows the
// account's rotating token and certificate authority. Elsewhere, run kubectl proxy and set server, or
// pass a client from client-go to [New].
//
//	server      the API server, such as http://127.0.0.1:8001; the pod's credentials are then not used
//	token_file  a file with a bearer token, read for each request; in a pod, ca.crt and namespace
//	            are read from the same directory
//	clock_skew  see [Options.ClockSkew]
//	ca, cert, key, server_name, skip_verify
//	            the TLS settings, as for other backends
//
// The account needs the verbs get, list, watch, create, update and delete on leases in the API group
// coordination.k8s.io. [Kubernetes] has the manifests and the behavior in failures.
//
// # Assumptions
//
// The backend assumes that the cluster keeps its data, and that nobody revokes the lock or edits its
// Lease. The API servers' clocks must agree within [Options.ClockSkew], and must not jump forward or go
// back behind a deleted token.
//
// [safety.go] says why locks are safe under these assumptions.
//
// [Kubernetes]: https://github.com/locker/locker/blob/main/docs/kubernetes.md
// [safety.go]: https://github.com/locker/locker/blob/main/kubebackend/safety.go
package kubebackend
