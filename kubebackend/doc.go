// Package kubebackend keeps locks in Kubernetes Leases, so that pods need no other server.
// It uses only net/http.
//
// # URL
//
//	kubernetes://[NAMESPACE][?PARAMETERS]
//
// In a pod, the backend uses the service account, and its namespace by default. Elsewhere, run
// kubectl proxy and set server, or pass a client from client-go to [New].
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
// # Why it is safe
//
// The backend follows the protocol of [casbackend]. A grant updates a released or expired Lease
// with the resourceVersion that it has read, so the API server accepts at most one of several
// rivals. Only the API servers' clocks decide expiry. They report whole seconds, so a Lease counts
// as held for one second plus [Options.ClockSkew] after its TTL, which is past the holder's
// deadline. Each token exceeds the one in the Lease and is at least the server's time, and a Lease
// is deleted only when that time has passed its token. This assumes that the cluster keeps its
// data, and that nobody revokes the lock or edits its Lease. The servers' clocks must agree within
// ClockSkew, and must not jump forward or go back behind a deleted token.
//
// [Kubernetes]: https://github.com/locker/locker/blob/main/docs/kubernetes.md
package kubebackend
