package s3backend

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"

	"github.com/aws/smithy-go"
	smithyhttp "github.com/aws/smithy-go/transport/http"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
)

// explain classifies an error of the SDK, and adds what the user can do about it.
func (s *store) explain(err error) error {
	if _, untrusted := errors.AsType[*tls.CertificateVerificationError](err); untrusted || errors.Is(err, http.ErrSchemeMismatch) {
		return refusal{err}
	}
	if _, unsent := errors.AsType[*smithyhttp.RequestSendError](err); unsent {
		return unavailable(err)
	}
	reply, ok := errors.AsType[*smithyhttp.ResponseError](err)
	if !ok || errors.Is(err, context.Canceled) {
		return err
	}
	switch code, status := errorCode(err), reply.HTTPStatusCode(); {
	case status == http.StatusPreconditionFailed, code == "ConditionalRequestConflict", code == "NoSuchKey":
		return casbackend.ErrConflict
	case status == http.StatusNotImplemented:
		return fmt.Errorf("the server does not support conditional requests: %w", err)
	case status == http.StatusTooManyRequests, code == "RequestTimeout":
		return refusal{unavailable(err)}
	case status < 300 || status >= 500: // a reply of 200 fails if its body is cut off
		return unavailable(err)
	case code == "AccessDenied":
		actions := "s3:GetObject and s3:PutObject"
		if s.cleanup {
			actions = "s3:GetObject, s3:PutObject and s3:DeleteObject"
		}
		err = fmt.Errorf("%w (locks need s3:ListBucket on the bucket, and %s on %s/%s*)", err, actions, s.bucket, s.dir)
	case code == "PermanentRedirect":
		err = fmt.Errorf("%w (set the bucket's region)", err)
	}
	return refusal{err}
}

func errorCode(err error) string {
	if api, ok := errors.AsType[smithy.APIError](err); ok {
		return api.ErrorCode()
	}
	return ""
}

func unavailable(err error) error { return fmt.Errorf("%w: %w", locker.ErrUnavailable, err) }

// refusal is the error of a request that the server rejected without acting on it.
type refusal struct{ error }

func (r refusal) Unwrap() []error { return []error{r.error, locker.ErrRefused} }
