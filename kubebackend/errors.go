package kubebackend

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"strings"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/internal/backend"
)

// roleAdvice is one line, so that it survives a log.
const roleAdvice = "bind a Role with the rule {apiGroups: [coordination.k8s.io], resources: [leases], " +
	"verbs: [get, list, watch, create, update, delete]}"

// statusError is the API server's Status object.
type statusError struct {
	Code    int
	Message string
	Details struct{ Kind string }
}

func (e *statusError) Error() string {
	text := fmt.Sprintf("HTTP %d %s", e.Code, http.StatusText(e.Code))
	if e.Message != "" && e.Message != http.StatusText(e.Code) {
		text += ": " + printable(e.Message)
	}
	switch {
	case e.Code == http.StatusUnauthorized:
		text += ": the API server rejected the credentials"
	case e.isAboutRole():
		text += "; " + roleAdvice
	case e.Code < http.StatusInternalServerError && e.Code != http.StatusTooManyRequests && e.Message == "":
		text += ": the reply is not from a Kubernetes API server"
	}
	return text
}

// isAboutRole tells a missing permission from a quota or a policy.
func (e *statusError) isAboutRole() bool {
	return e.Code == http.StatusForbidden && strings.Contains(e.Message, " cannot ")
}

// Permanent tells package job not to retry after a missing permission.
func (e *statusError) Permanent() bool { return e.isAboutRole() }

func (e *statusError) Is(target error) bool {
	unknownOutcome := e.Code >= http.StatusInternalServerError || e.Code == http.StatusRequestTimeout
	outage := unknownOutcome || e.Code == http.StatusTooManyRequests
	switch target {
	case locker.ErrRefused:
		return !unknownOutcome
	case locker.ErrUnavailable:
		return outage
	case casbackend.ErrTransient: // a token can be rejected while it rotates, or while its server cannot check it
		return outage || e.Code == http.StatusUnauthorized
	}
	return false
}

// transient is the error of a request that may succeed if it is repeated.
type transient struct{ error }

func (t transient) Unwrap() []error { return []error{t.error, casbackend.ErrTransient} }

func hasCode(err error, code int) bool {
	status, ok := errors.AsType[*statusError](err)
	return ok && status.Code == code
}

// isMissing reports whether a Lease does not exist, as opposed to its namespace or the whole API.
func isMissing(err error) bool {
	status, ok := errors.AsType[*statusError](err)
	return ok && status.Code == http.StatusNotFound && status.Details.Kind == "leases"
}

// classifyTransport marks a failed round trip as an outage, unless the configuration is at fault.
func classifyTransport(err error) error {
	_, untrusted := errors.AsType[*tls.CertificateVerificationError](err)
	_, notTLS := errors.AsType[tls.RecordHeaderError](err)
	_, unreadable := errors.AsType[*fs.PathError](err)
	op, isNet := errors.AsType[*net.OpError](err)
	switch {
	case untrusted, notTLS, errors.Is(err, http.ErrSchemeMismatch):
		return backend.Refused(err)
	case unreadable: // the token file may be being replaced
		return transient{backend.Refused(err)}
	case isNet && op.Op == "dial":
		return transient{backend.Refused(backend.Unavailable(err))}
	}
	return transient{backend.Unavailable(err)}
}
