package transport

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
)

var (
	// ErrTimeout means that the server did not reply within a limit other than the caller's.
	ErrTimeout = backend.Unavailable(errors.New("the server did not answer within the time limit"))
	// errClosed is temporary, because a topology closes a Node when it moves to another server.
	errClosed = backend.Unavailable(errors.New("the server is no longer in use"))
	// ErrReplicas means that a call took effect on the primary, but was not confirmed.
	ErrReplicas = backend.Unavailable(fmt.Errorf("too few replicas confirmed within %v", ReplicaTimeout))
)

// Ended is like ctx.Err, but also notices a deadline whose timer has not fired yet.
func Ended(ctx context.Context) error {
	if deadline, ok := ctx.Deadline(); ok && !time.Now().Before(deadline) {
		<-ctx.Done()
	}
	return ctx.Err()
}

// Abandoned returns the error for a call that had no reply when ctx ended.
func Abandoned(ctx context.Context, began time.Time) error {
	if errors.Is(ctx.Err(), context.DeadlineExceeded) && time.Since(began) > slowReply {
		return fmt.Errorf("%w: %w", ErrTimeout, ctx.Err())
	}
	return ctx.Err()
}

// IsReply reports whether err is an error reply from the server.
func IsReply(err error) bool {
	_, ok := errors.AsType[redis.Error](err)
	return ok
}

// HasCode reports whether err is an error reply that starts with one of codes.
func HasCode(err error, codes ...string) bool {
	return IsReply(err) && slices.ContainsFunc(codes, func(code string) bool {
		// Redis 6.2 wraps the errors of commands in a script, which redis.IsOOMError and its like miss.
		return redis.HasErrorPrefix(err, code) || strings.Contains(err.Error(), ": -"+code)
	})
}

// IsRefusal reports whether err says that a command is disabled or not permitted. An outage is no
// refusal, although a full server also says "command not allowed".
func IsRefusal(err error) bool {
	if err == nil || isTemporary(err) {
		return false
	}
	return containsAny(strings.ToLower(err.Error()), "noperm", "acl failure", "no permissions",
		"user executing the script", "unknown command", "unknown redis command", "unknown valkey command",
		"not allowed", "unsupported command")
}

// IsUnrecognized reports whether err is an error reply that is no known refusal, redirect or outage. A
// hosted service refuses commands in its own words.
func IsUnrecognized(err error) bool {
	if !IsReply(err) {
		return false
	}
	known := IsRefusal(err) || isDefinite(err) || isTemporary(err)
	return !known
}

// RejectsSubscription reports whether err, received in place of the confirmation of SUBSCRIBE, is a
// refusal in any form. Some proxies close the connection after a command that they lack.
func RejectsSubscription(err error) bool {
	lastingReply := IsReply(err) && !isTemporary(err)
	return lastingReply || errors.Is(err, io.EOF)
}

func containsAny(s string, parts ...string) bool {
	return slices.ContainsFunc(parts, func(part string) bool { return strings.Contains(s, part) })
}

func isTimeout(err error) bool {
	netErr, ok := errors.AsType[net.Error](err)
	return ok && netErr.Timeout()
}

// isBroken reports whether an established connection was closed or reset.
func isBroken(err error) bool {
	if op, ok := errors.AsType[*net.OpError](err); ok {
		established := op.Op == "read" || op.Op == "write"
		return established && !op.Timeout()
	}
	closed := errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, net.ErrClosed)
	reset := errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
	return closed || reset
}

// isProxyOutage reports whether err is a proxy's reply in place of its server's. The server may have
// run the command.
func isProxyOutage(err error) bool {
	// ResponseValues in the source of Envoy's Redis filter.
	envoy := HasCode(err, "no upstream host", "upstream failure", "upstream protocol error")
	// twemproxy passes on the system's message, as reports in its issue tracker show.
	twemproxy := HasCode(err, "Connection refused", "Connection timed out", "Connection reset by peer", "Host is down")
	return envoy || twemproxy
}

// IsUnreachable reports whether a new connection was refused, or a proxy has closed it or has said
// that its server is down.
func IsUnreachable(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	dialFailed := ok && op.Op == "dial"
	return dialFailed || errors.Is(err, syscall.ECONNREFUSED) || isBroken(err) || isProxyOutage(err)
}

// isStale reports whether err may only mean that the connection is out of date: it was closed, or
// the server's name has moved to another primary.
func isStale(err error) bool { return isBroken(err) || HasCode(err, "READONLY") }

// isPassing reports whether err is one of the replies after which go-redis tries again.
func isPassing(err error) bool {
	return redis.IsMaxClientsError(err) || HasCode(err, "LOADING", "MASTERDOWN", "CLUSTERDOWN", "TRYAGAIN", "NOREPLICAS")
}

// isKeyDenied reports whether the user may not access one of a command's keys.
func isKeyDenied(err error) bool {
	return HasCode(err, "NOPERM") && strings.Contains(err.Error(), "to access")
}

// IsLoginFailure reports whether the server has rejected the user, or TLS has rejected either side.
func IsLoginFailure(err error) bool {
	return HasCode(err, "NOAUTH", "WRONGPASS", "AUTH ") || isTLSFailure(err)
}

// isTLSFailure goes by the message, because most errors of crypto/tls have no type.
func isTLSFailure(err error) bool { return containsAny(err.Error(), "tls: ", "x509: ") }

func isPoolFull(err error) bool {
	return errors.Is(err, redis.ErrPoolTimeout) || errors.Is(err, redis.ErrPoolExhausted)
}

// IsFull reports whether the server refuses writes for lack of memory or disk space. Unlike a
// failover, that does not end by itself within seconds.
func IsFull(err error) bool { return HasCode(err, "OOM ", "MISCONF") }

// FailoverMayHelp reports whether err is an outage that ends when a replica takes over.
func FailoverMayHelp(err error) bool {
	if !errors.Is(err, locker.ErrUnavailable) {
		return false
	}
	primaryIsUp := errors.Is(err, ErrReplicas) || IsFull(err)
	return !primaryIsUp
}

// isBusy reports whether err is the reply of a server that cannot run a script for now.
func isBusy(err error) bool {
	return IsFull(err) || redis.IsMaxClientsError(err) ||
		HasCode(err, "LOADING", "READONLY", "MASTERDOWN", "CLUSTERDOWN", "TRYAGAIN", "NOREPLICAS", "BUSY ")
}

// isDefinite reports whether a call that failed with err has changed nothing. Not every error reply
// proves that: a script does not roll back, and a proxy may have lost the server's reply.
func isDefinite(err error) bool {
	if op, ok := errors.AsType[*net.OpError](err); ok {
		return op.Op == "dial"
	}
	return isPoolFull(err) || isBusy(err) ||
		HasCode(err, "NOSCRIPT", "MOVED ", "ASK ", "CROSSSLOT", "NOAUTH", "WRONGPASS", "NOPERM")
}

// isTemporary reports whether err should match locker.ErrUnavailable.
func isTemporary(err error) bool {
	if _, network := errors.AsType[net.Error](err); network || isBroken(err) {
		return !isTLSFailure(err)
	}
	topologyChanging := HasCode(err, "UNBLOCKED") ||
		containsAny(err.Error(), "non local key", "cluster is down", "sentinels specified",
			"hash slot is migrating", "WAIT cannot be used with replica")
	return isPoolFull(err) || isBusy(err) || isProxyOutage(err) || topologyChanging
}

var hints = []struct{ sign, hint string }{
	{"NOAUTH", "the server requires a password (write redis://:PASSWORD@host or redis://USER:PASSWORD@host)"},
	{"WRONGPASS", "the server rejected the user name or password"},
	{"NOPERM", "the Redis user lacks a permission"},
	{"READONLY", "the server is a read-only replica"},
	{"OOM ", "the server is out of memory (raise maxmemory or lower retention)"},
	{"MISCONF", "the server cannot write to its disk"},
	{"MOVED ", "the server is part of a cluster (write redis+cluster:// or pass a *redis.ClusterClient)"},
	{"cluster support disabled", "the server is not part of a cluster (write redis://)"},
	{"non local key", "the lock's hash slot is being migrated"},
	{"can't parse", "the server does not speak the Redis protocol (check host and port)"},
	{"invalid reply", "the server does not speak the Redis protocol (check host and port)"},
	{"does not look like a TLS handshake", "the server does not speak TLS (write redis://)"},
	{"certificate required", "the server requires a client certificate (set the URL parameters cert and key)"},
	{"unknown authority", "the server's certificate is not trusted (set the URL parameter ca)"},
}

// Explain adds advice to an error from go-redis, and marks it as locker.ErrUnavailable if it is
// temporary. It marks a command that the user may not run as permanent.
func Explain(err error) error {
	if err == nil {
		return nil
	}
	if text, _, ok := strings.Cut(err.Error(), ", with args beginning with"); ok {
		return backend.Permanent(errors.New(text)) // an unknown command, whose arguments may include a password
	}
	if isBroken(err) {
		err = fmt.Errorf("the server closed the connection (if it requires TLS, write rediss://): %w", err)
	}
	for _, h := range hints {
		if strings.Contains(err.Error(), h.sign) {
			err = fmt.Errorf("%s: %w", h.hint, err)
			break
		}
	}
	if isTemporary(err) {
		return backend.Unavailable(err)
	}
	if IsReply(err) && IsRefusal(err) {
		return backend.Permanent(err)
	}
	return err
}

// Blame adds the server's address to err.
func (n *Node) Blame(err error) error { return serverError{n.Addr, err} }

// Blamed reports whether err comes from n's Blame.
func (n *Node) Blamed(err error) bool {
	blamed, ok := errors.AsType[serverError](err)
	return ok && blamed.addr == n.Addr
}

type serverError struct {
	addr string
	err  error
}

func (e serverError) Error() string {
	return e.addr + ": " + strings.TrimPrefix(e.err.Error(), "locker: ")
}
func (e serverError) Unwrap() error { return e.err }

// Join combines the errors of several servers. If some are permanent it returns only those, so that
// a wrong password does not match locker.ErrUnavailable because another server is down.
func Join(errs []error) error {
	return cmp.Or(Permanent(errs), joinLine(errs))
}

// Permanent joins the errors that do not match locker.ErrUnavailable.
func Permanent(errs []error) error {
	return joinLine(slices.DeleteFunc(slices.Clone(errs), func(err error) bool {
		return errors.Is(err, locker.ErrUnavailable)
	}))
}

// joinLine is like errors.Join, but keeps the message on one line.
func joinLine(errs []error) error {
	if len(errs) <= 1 {
		return cmp.Or(errs...)
	}
	return fmt.Errorf("%w; %w", errs[0], joinLine(errs[1:]))
}
