package client

// This file decides whether a failed attempt is repeated, and what its caller is told. items.proto describes the statuses.

import (
	"math/rand"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"
)

type intent int

const (
	read intent = iota
	// A read whose time grows with the table.
	longRead
	write
	// A write that counts once, however often it is sent with one idempotency key.
	writeOnce
)

type failure struct {
	code     codes.Code
	message  string
	reason   string // empty unless a node has answered
	isUnsent bool
}

func failureOf(err error, isUnsent bool) *failure {
	of := status.Convert(err)
	failed := &failure{code: of.Code(), message: of.Message(), isUnsent: isUnsent}
	for _, detail := range of.Proto().GetDetails() {
		// The reason is its first field.
		if field, _, length := protowire.ConsumeTag(detail.Value); field == 1 && strings.HasSuffix(detail.TypeUrl, "google.rpc.ErrorInfo") {
			failed.reason, _ = protowire.ConsumeString(detail.Value[length:])
		}
	}
	return failed
}

func (f *failure) isRejection() bool {
	switch f.code {
	case codes.AlreadyExists, codes.DataLoss, codes.FailedPrecondition, codes.InvalidArgument, codes.NotFound,
		codes.OutOfRange, codes.PermissionDenied, codes.Unauthenticated, codes.Unimplemented:
		return true
	}
	return false
}

// isBusy tells whether the node is the right one, and has done nothing for now.
func (f *failure) isBusy() bool {
	return f.reason == "ThrottlingException" || f.reason == "TransactionConflictException"
}

func (f *failure) mayHaveHappened() bool {
	isRefusal := f.reason != "" && (f.code == codes.Unavailable || f.code == codes.ResourceExhausted)
	return !(f.isUnsent || f.isRejection() || isRefusal)
}

func (f *failure) isRepeated(of intent) bool {
	return !f.isRejection() && !(of == write && f.mayHaveHappened())
}

// asError takes whether this attempt of a write, or an earlier one, may have happened, and the error of the context.
func (f *failure) asError(isInDoubt bool, cause error) error {
	kind := ErrRejected
	switch {
	// A repetition of a write that has happened is not rejected for the first two reasons.
	case f.reason == "ConditionalCheckFailedException":
		kind = ErrConditionFailed
	case f.reason == "ValidationException":
	case isInDoubt:
		kind = ErrUnknown
	case !f.isRejection() || f.isBusy():
		kind = ErrUnavailable
	case f.reason == "ResourceNotFoundException":
		kind = ErrNotFound
	case f.reason == "TrimmedDataAccessException":
		kind = ErrGap
	}
	return &Error{Kind: kind, Reason: f.reason, Message: f.message, cause: cause}
}

func pauseBefore(attempt int) time.Duration {
	full := 500 * time.Millisecond
	if attempt < 6 {
		full = 10 * time.Millisecond << attempt
	}
	return full/2 + time.Duration(rand.Int63n(int64(full/2)))
}
