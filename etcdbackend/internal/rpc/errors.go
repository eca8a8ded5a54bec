package rpc

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
)

// transient reports whether err comes from an outage, an election or overload. The request may
// have been applied all the same.
func transient(err error) bool {
	if err == nil {
		return false
	}
	if known, ok := errors.AsType[rpctypes.EtcdError](rpctypes.Error(err)); ok {
		notNow := errors.Is(known, rpctypes.ErrNotLeader) || errors.Is(known, rpctypes.ErrTooManyRequests)
		if notNow || known.Code() == codes.Unavailable {
			return true
		}
	}
	if errors.Is(err, locker.ErrUnavailable) {
		return true
	}
	unreachable := status.Code(err) == codes.Unavailable && !tlsRejected(err)
	return unreachable || leaderChanged(err)
}

// leaderChanged recognizes two errors that a change of leader can cause. The client library has no
// names for them.
func leaderChanged(err error) bool {
	return strings.HasSuffix(err.Error(), "raft proposal dropped") ||
		strings.HasSuffix(err.Error(), "not a primary lessor")
}

// rejections are the errors with which a member refuses a request without applying it. ErrNoSpace
// is not among them: etcd applies the write that fills its database.
var rejections = []error{
	rpctypes.ErrTooManyRequests, rpctypes.ErrLeaseNotFound, rpctypes.ErrTooManyOps,
	rpctypes.ErrPermissionDenied, rpctypes.ErrUserEmpty, rpctypes.ErrAuthFailed,
	rpctypes.ErrInvalidAuthToken, rpctypes.ErrAuthOldRevision, ErrLearner, errOtherCluster,
}

// ErrLearner is the reply of a member that does not vote yet.
var ErrLearner = rpctypes.Error(rpctypes.ErrGRPCNotSupportedForLearner)

func rejected(err error) bool {
	return slices.ContainsFunc(rejections, func(target error) bool { return errors.Is(err, target) })
}

// StaleToken reports whether a member has refused a request's auth token. The client library gets a
// new one and repeats a request once, but not a stream, and another member may not know it yet.
func StaleToken(err error) bool {
	return errors.Is(err, rpctypes.ErrInvalidAuthToken) || errors.Is(err, rpctypes.ErrAuthOldRevision)
}

// tlsRejected reports whether either side refused the TLS handshake. gRPC keeps only the text of
// such an error, under the code Unavailable.
func tlsRejected(err error) bool { return strings.Contains(err.Error(), " tls: ") }

// Classify makes a transient error match [locker.ErrUnavailable]. [Send] does so by itself.
func Classify(err error) error {
	if transient(err) {
		return backend.Unavailable(err)
	}
	return err
}

// hints maps fragments of error messages to advice. The first match applies.
var hints = []struct{ fragment, advice string }{
	{"database space exceeded", "the database is full; compact and defragment it, then run etcdctl alarm disarm"},
	{"not supported for learner", "the member is a learner; list the voting members too"},
	{"user name is empty", "the server requires a user; use etcd://user:password@host"},
	{"invalid auth token", "the auth token is missing or expired; use etcd://user:password@host"},
	{"authentication failed", "check the user name and password"},
	{"permission denied", "the user needs readwrite permission on the key prefix"},
	{"certificate signed by unknown authority", "the server's CA is not trusted; set URL parameter ca"},
	{"failed to verify certificate", "check the host name and URL parameters ca and server_name"},
	{"certificate required", "the server requires a client certificate (URL parameters cert and key)"},
	{"bad certificate", "the server requires a valid client certificate (URL parameters cert and key)"},
	{"tls: expired certificate", "the client certificate has expired; renew the files of URL parameters cert and key"},
	{"tls: unknown certificate", "the server does not trust the client certificate (URL parameters cert and key)"},
	// It is the client that closes a connection on which the server stays silent.
	{"handshake failed: context deadline exceeded", silentServer},
	{"use of closed network connection", silentServer},
	{"keepalive ping failed", silentServer},
	{"authentication handshake failed", "TLS handshake failed; check host and port, or use etcd:// for a server without TLS"},
	{"error reading server preface", "no gRPC greeting: " + closedByServer},
	{"Error while dialing", "cannot connect; check hosts and ports"},
	// With TLS 1.3 the server rejects a client after the handshake, and its alert can get lost.
	{"failed to write", closedByServer},
	{"write: broken pipe", closedByServer},
	{"write: connection reset", closedByServer},
	{"error reading from server", closedByServer},
	{"transport is closing", closedByServer},
}

const closedByServer = "the server closed the connection; if this persists, check hosts and ports, " +
	"and whether it requires TLS or a valid client certificate (URL parameters cert and key)"

const silentServer = "no reply from the server, which may be frozen, overloaded or partitioned"

// Silent reports whether [Explain] has put err down to a server that does not reply.
func Silent(err error) bool { return strings.Contains(err.Error(), silentServer) }

// ClosedByServer reports whether [Explain] has put err down to a connection that the server closed.
func ClosedByServer(err error) bool { return strings.Contains(err.Error(), closedByServer) }

// denied reports whether the server has refused the user, as opposed to a token that can be replaced.
func denied(err error) bool {
	return errors.Is(err, rpctypes.ErrPermissionDenied) || errors.Is(err, rpctypes.ErrUserEmpty) ||
		errors.Is(err, rpctypes.ErrAuthFailed)
}

// Explain adds advice to a non-nil error, if there is any. It marks a denial as permanent.
func Explain(err error) error {
	if denied(err) {
		err = backend.Permanent(err)
	}
	for _, hint := range hints {
		if strings.Contains(err.Error(), hint.fragment) {
			return fmt.Errorf("%s: %w", hint.advice, err)
		}
	}
	return err
}
