package client

// This file has a program's membership in a consumer, for Consume and Process alike.

import (
	"context"
	"io"

	"google.golang.org/grpc/codes"

	v1 "watertable/v1"
)

// The node sends a batch only when it is asked, so what is read ahead is small: mostly assignments and revocations.
const memberReadAhead = 1024

type memberCall = openCall[v1.ConsumeResponse]

// member joins again at another node when its call breaks.
type member struct {
	stream        stream[v1.ConsumeResponse]
	open          *v1.OpenConsumer
	skipsGaps     bool
	hasJoined     bool
	wasEnded      bool
	isInterrupted bool
	isOver        bool
}

func (t *Table) member(ctx context.Context, name string, how Consume, delivery v1.ConsumerDelivery) *member {
	if how.Credit == 0 {
		how.Credit = 1000
	}
	open := &v1.OpenConsumer{
		TableName: t.name, Name: name, Start: how.Start.kind, TimestampMillis: how.Start.millis, Position: how.Start.position,
		Filters: how.Filters, ProjectionExpression: how.Projection, ExpressionAttributeNames: how.Names, Delivery: delivery,
		Credit: uint32(how.Credit), Transactions: how.Transactions, Positions: how.Positions, ResolvedIntervalMillis: millisOf(how.Resolved),
	}
	calls := stream[v1.ConsumeResponse]{ctx: ctx, nodes: t.nodes, method: "Consumers/Consume", readAhead: memberReadAhead}
	return &member{stream: calls, open: open, skipsGaps: how.SkipGaps}
}

func sendPull(call *memberCall, batches int) {
	call.send(&v1.ConsumeRequest{Request: &v1.ConsumeRequest_Pull{Pull: uint32(batches)}})
}

func sendAcknowledgement(call *memberCall, batch *Batch, isCommitted bool) {
	done := &v1.Acknowledge{ShardId: batch.ShardID, Batch: batch.number, Committed: isCommitted}
	call.send(&v1.ConsumeRequest{Request: &v1.ConsumeRequest_Acknowledge{Acknowledge: done}})
}

func (m *member) requests() []any {
	return []any{&v1.ConsumeRequest{Request: &v1.ConsumeRequest_Open{Open: m.open}}}
}

// read returns the next message, or io.EOF at the end.
func (m *member) read(wait context.Context) (*v1.ConsumeResponse, error) {
	for !m.isOver {
		if m.isInterrupted {
			m.stream.cancel()
			return nil, &Error{Kind: ErrUnavailable, Message: "the consumer was interrupted: join it again at the position that is saved"}
		}
		answer, failed := m.stream.receive(wait, m.requests)
		if failed != nil {
			if err := m.onFailure(wait, failed); err != nil {
				return nil, err
			}
			continue
		}
		if answer.GetOpened() != nil {
			m.onOpened()
		}
		if !m.isInterrupted {
			return answer, nil
		}
	}
	return nil, io.EOF
}

func (m *member) onOpened() {
	// The cluster's position may be older than the one that the program has saved.
	m.isInterrupted = m.hasJoined && m.open.Positions
	m.hasJoined = true
	m.wasEnded = false
	// The consumer exists now, and a later call must not move it.
	m.open.Start, m.open.TimestampMillis, m.open.Position = 0, nil, nil
}

func (m *member) onFailure(wait context.Context, failed *failure) error {
	// A node that stops may end the call as if all were read. The next call shows whether the table is gone.
	if m.wasEnded && failed.code == codes.NotFound {
		m.isOver = true
		return nil
	}
	m.wasEnded = m.wasEnded || failed == ended
	return m.stream.recover(wait, failed)
}

func (m *member) gapError(batch *v1.ConsumedBatch) error {
	if !(batch.GetGap() || batch.GetRecovered()) || m.skipsGaps {
		return nil
	}
	return &Error{Kind: ErrGap, Message: "by consumer " + m.open.Name + ", or lost in a recovery; SkipGaps goes on"}
}

// close leaves, once the node has the acknowledgements.
func (m *member) close() {
	m.isOver = true
	m.stream.finish()
}
