package pgerr

import "errors"

// Each driver has its own method for the SQLSTATE of the server's error.
type (
	// serverError is implemented by the errors of pgx and of recent versions of lib/pq.
	serverError interface {
		error
		SQLState() string
	}
	// bunError is implemented by the errors of Bun's pgdriver.
	bunError interface {
		error
		Field(byte) string
	}
	// pqError is implemented by the errors of lib/pq, also before it had SQLState.
	pqError interface {
		error
		Get(byte) string
	}
)

// codeField identifies the SQLSTATE among the fields of the protocol's ErrorResponse.
const codeField = 'C'

// codedError makes a serverError of another driver's error.
type codedError struct {
	error
	code string
}

func (e codedError) SQLState() string { return e.code }

// asServerError finds the error that the server has sent, whichever driver has received it.
func asServerError(err error) (serverError, bool) {
	if e, ok := errors.AsType[serverError](err); ok {
		return e, true
	}
	if e, ok := errors.AsType[bunError](err); ok {
		return codedError{e, e.Field(codeField)}, true
	}
	if e, ok := errors.AsType[pqError](err); ok {
		return codedError{e, e.Get(codeField)}, true
	}
	return nil, false
}
