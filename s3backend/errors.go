package s3backend

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"github.com/aws/aws-sdk-go-v2/aws/retry"
	"github.com/aws/smithy-go"
	smithyhttp "github.com/aws/smithy-go/transport/http"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
)

// errBusy is a reply of 409. Servers have several codes for a request that has met another one.
var errBusy = fmt.Errorf("%w: another request is changing the object", casbackend.ErrConflict)

// expiredCodes reject credentials that have just been replaced, or that are about to be.
var expiredCodes = []string{"ExpiredToken", "InvalidToken", "TokenRefreshRequired", "InvalidAccessKeyId"}

// explain classifies an error of the SDK, and adds what the user can do about it.
func (s *store) explain(err error) error {
	if _, untrusted := errors.AsType[*tls.CertificateVerificationError](err); untrusted || errors.Is(err, http.ErrSchemeMismatch) {
		return refusal{err}
	}
	if _, unsent := errors.AsType[*smithyhttp.RequestSendError](err); unsent {
		return transient{unavailable(err)}
	}
	reply, ok := errors.AsType[*smithyhttp.ResponseError](err)
	if !ok || errors.Is(err, context.Canceled) {
		return err
	}
	code, status := errorCode(err), reply.HTTPStatusCode()
	switch {
	case status == http.StatusPreconditionFailed, code == "NoSuchKey":
		return casbackend.ErrConflict
	case status == http.StatusConflict:
		return errBusy
	case status == http.StatusNotImplemented:
		return fmt.Errorf("the server does not support conditional requests: %w", err)
	case status < 300 || status >= 500: // a reply of 200 fails if its body is cut off
		return transient{unavailable(err)}
	case isThrottled(err), status == http.StatusRequestTimeout,
		code == "RequestTimeout", code == "KMS.ThrottlingException":
		return transient{refusal{unavailable(err)}}
	case hasExpiredCredentials(err), code == "RequestTimeTooSkewed": // the SDK corrects its clock
		return transient{refusal{err}}
	case code == "AccessDenied":
		err = fmt.Errorf("%w (%s)", err, s.permissionAdvice())
	case code == "PermanentRedirect":
		err = fmt.Errorf("%w (set the bucket's region)", err)
	}
	return refusal{err}
}

func (s *store) permissionAdvice() string {
	actions := "s3:GetObject and s3:PutObject"
	if s.cleanup {
		actions = "s3:GetObject, s3:PutObject and s3:DeleteObject"
	}
	advice := fmt.Sprintf("locks need s3:ListBucket on the bucket, and %s on %s/%s*", actions, s.bucket, s.dir)
	switch {
	case s.encryption == "":
		advice += "; if the bucket's policy demands encryption, set sse"
	case usesKMS(s.encryption):
		advice += ", and kms:GenerateDataKey and kms:Decrypt on the key"
	}
	return advice
}

func errorCode(err error) string {
	if api, ok := errors.AsType[smithy.APIError](err); ok {
		return api.ErrorCode()
	}
	return ""
}

// httpStatus returns 0 if there was no reply.
func httpStatus(err error) int {
	if reply, ok := errors.AsType[*smithyhttp.ResponseError](err); ok {
		return reply.HTTPStatusCode()
	}
	return 0
}

func hasExpiredCredentials(err error) bool {
	return httpStatus(err) == http.StatusUnauthorized || slices.Contains(expiredCodes, errorCode(err))
}

func isThrottled(err error) bool {
	_, throttled := retry.DefaultThrottleErrorCodes[errorCode(err)]
	return throttled || httpStatus(err) == http.StatusTooManyRequests
}

func isDenied(err error) bool { return errorCode(err) == "AccessDenied" }

// isUnsupported reports whether the server may have rejected a header or a parameter of a request.
// Servers share no code for that.
func isUnsupported(err error) bool {
	if errors.Is(err, casbackend.ErrTransient) {
		return false
	}
	status := httpStatus(err)
	return status == http.StatusBadRequest || status == http.StatusNotImplemented || errorCode(err) == "SignatureDoesNotMatch"
}

func unavailable(err error) error { return fmt.Errorf("%w: %w", locker.ErrUnavailable, err) }

// refusal is the error of a request that the server rejected without acting on it.
type refusal struct{ error }

func (r refusal) Unwrap() []error { return []error{r.error, locker.ErrRefused} }

// Permanent tells package job not to retry after a missing permission.
func (r refusal) Permanent() bool { return isDenied(r.error) }

// transient is the error of a request that may succeed if it is repeated.
type transient struct{ error }

func (t transient) Unwrap() []error { return []error{t.error, casbackend.ErrTransient} }
