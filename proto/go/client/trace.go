package client

import (
	"context"
	"regexp"

	"google.golang.org/grpc/metadata"
)

// A traceparent often comes from a stranger's request. gRPC would fail the write for other characters, or for a huge value.
var sendableTraceparent = regexp.MustCompile(`^[!-~]{1,512}$`)

type traceparentKey struct{}

// WithTraceparent returns a context whose writes carry a W3C traceparent. A table that records writers keeps it in
// Change.Writer. An invalid one is ignored, as the standard asks.
func WithTraceparent(ctx context.Context, traceparent string) context.Context {
	return context.WithValue(ctx, traceparentKey{}, traceparent)
}

// WithTraceparent sets the traceparent of the transaction's writes, in place of that of Commit's context. A handler of
// ProcessTransactions needs this, because it does not call Commit itself.
func (t *Transaction) WithTraceparent(traceparent string) *Transaction {
	t.traceparent = traceparent
	return t
}

// withTraceHeader has a call send the traceparent of its context, if it has one.
func withTraceHeader(ctx context.Context) context.Context {
	traceparent, _ := ctx.Value(traceparentKey{}).(string)
	if !sendableTraceparent.MatchString(traceparent) {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, "traceparent", traceparent)
}
