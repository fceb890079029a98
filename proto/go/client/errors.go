package client

import (
	"errors"
	"fmt"
)

// Each error of a call is one of ErrRejected, ErrUnavailable and ErrUnknown, by errors.Is.
var (
	// ErrRejected says that the call has changed nothing, and would be rejected again as things are.
	ErrRejected = errors.New("rejected")
	// ErrUnavailable says that the call has changed nothing. It may succeed later.
	ErrUnavailable = errors.New("unavailable")
	// ErrUnknown says that the write may have happened, or may still happen.
	ErrUnknown = errors.New("the write may have happened")

	// ErrNotFound says that there is no such table, index, stream or consumer.
	ErrNotFound = fmt.Errorf("%w: not found", ErrRejected)
	// ErrConditionFailed says that the item does not meet the condition of a write.
	ErrConditionFailed = fmt.Errorf("%w: the condition has failed", ErrRejected)
	// ErrGap says that a reader has missed changes, because they were trimmed or the stream was off. Or a recovery of the
	// cluster may have lost changes that the reader had got.
	ErrGap = fmt.Errorf("%w: changes were missed", ErrRejected)
	// ErrCancelled says that a transaction has done nothing.
	ErrCancelled = fmt.Errorf("%w: the transaction is cancelled", ErrRejected)
	// ErrDuplicate says that a transaction's batch is acknowledged already, or is another member's now. Go on with the next.
	ErrDuplicate = fmt.Errorf("%w: its acknowledgement is refused", ErrCancelled)
)

// Error has the details of an error.
type Error struct {
	Kind    error    // one of the errors above
	Reason  string   // DynamoDB's name of the error, if a node has given one
	Message string   // what has happened
	Codes   []string // of a cancelled transaction: one for each write and then each acknowledgement, such as "None"
	cause   error    // that of the context
}

func (e *Error) Error() string { return e.Kind.Error() + ": " + e.Message }

// Unwrap returns its kind.
func (e *Error) Unwrap() error { return e.Kind }

// Is also recognizes the error of the call's context.
func (e *Error) Is(target error) bool { return e.cause != nil && e.cause == target }

func rejected(format string, values ...any) error {
	return &Error{Kind: ErrRejected, Message: fmt.Sprintf(format, values...)}
}
