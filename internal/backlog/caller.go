package backlog

import "context"

type callerKey struct{}

// WithCaller returns a context for a request, with the context of the call that it serves. The two can
// end at different times: a release outlives its caller's context, and a wait for one permit can be
// abandoned for another.
func WithCaller(ctx, caller context.Context) context.Context {
	return context.WithValue(ctx, callerKey{}, caller)
}

// Caller returns the context of the call that ctx's request serves. Without a Client, that is ctx.
func Caller(ctx context.Context) context.Context {
	if caller, ok := ctx.Value(callerKey{}).(context.Context); ok {
		return caller
	}
	return ctx
}
