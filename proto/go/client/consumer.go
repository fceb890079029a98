package client

import (
	"context"
	"io"
	"sync"
	"time"

	"google.golang.org/grpc/codes"

	v1 "watertable/v1"
)

// Consume has the options of a consumer.
type Consume struct {
	Start        Start    // it counts only for a new consumer; a position also moves one that has no members
	Filters      []string // patterns, as for triggers. Changes that match none count as acknowledged
	Projection   string
	Names        map[string]string
	Credit       int  // the most changes that are handed out and not acknowledged, and so the most in a batch; 0: 1,000
	Transactions bool // whether transactions acknowledge the batches
	Positions    bool // whether batches have a Position
	SkipGaps     bool
	Resolved     time.Duration // how often a batch has a Resolved time, and no changes
}

// Batch has changes of one shard, or items of a snapshot. It is delivered again unless it is acknowledged.
type Batch struct {
	Changes  []Change
	Copied   []Item
	HasGap   bool      // whether changes before it were missed
	Position string    // where the consumer is after it
	Resolved time.Time // each change that is Committed up to it has been handed out here, or is acknowledged

	token, shardID string
	number         uint64
	call           *openCall
	settled        sync.Once
}

// Acknowledge acknowledges it, and all earlier batches of its shard.
func (b *Batch) Acknowledge() { b.settle(false) }

func (b *Batch) settle(isCommitted bool) {
	if !b.Resolved.IsZero() {
		return
	}
	b.settled.Do(func() {
		done := &v1.Acknowledge{ShardId: b.shardID, Batch: b.number, Committed: isCommitted}
		b.call.send(&v1.ConsumeRequest{Request: &v1.ConsumeRequest_Acknowledge{Acknowledge: done}})
		if count := len(b.Changes) + len(b.Copied); count > 0 {
			b.call.send(&v1.ConsumeRequest{Request: &v1.ConsumeRequest_Credit{Credit: uint32(count)}})
		}
	})
}

// Consumer is this program's share of a consumer. It is for one goroutine; cancel its context to stop it from another.
type Consumer struct {
	stream                                     stream
	open                                       *v1.OpenConsumer
	skipsGaps, wasEnded, isOver, isInterrupted bool
}

// Consume joins a consumer.
func (t *Table) Consume(ctx context.Context, name string, how Consume) (*Consumer, error) {
	if how.Credit == 0 {
		how.Credit = 1000
	}
	open := &v1.OpenConsumer{
		TableName: t.name, Name: name, Start: how.Start.kind, TimestampMillis: how.Start.millis, Position: how.Start.position,
		Filters: how.Filters, ProjectionExpression: how.Projection, ExpressionAttributeNames: how.Names,
		Credit: uint32(how.Credit), Transactions: how.Transactions, Positions: how.Positions, ResolvedIntervalMillis: millisOf(how.Resolved),
	}
	consumer := &Consumer{stream: stream{ctx: ctx, nodes: t.nodes, method: "Consumers/Consume"}, open: open, skipsGaps: how.SkipGaps}
	_, err := consumer.read()
	return consumer, err
}

// DeleteConsumer deletes a consumer and its position.
func (t *Table) DeleteConsumer(ctx context.Context, name string) error {
	request := &v1.DeleteConsumerRequest{TableName: t.name, Name: name}
	return t.nodes.call(ctx, "Consumers/DeleteConsumer", request, &v1.DeleteConsumerResponse{}, write, nil)
}

func (c *Consumer) requests() []any {
	return []any{&v1.ConsumeRequest{Request: &v1.ConsumeRequest_Open{Open: c.open}}}
}

func (c *Consumer) read() (*v1.ConsumeResponse, error) {
	for !c.isOver {
		answer := &v1.ConsumeResponse{}
		failed := c.stream.receive(answer, c.requests)
		if failed == nil {
			// The consumer exists now, and a later call must not move it.
			c.open.Start, c.open.TimestampMillis, c.open.Position, c.wasEnded = 0, nil, nil, false
			return answer, nil
		}
		// A node that stops may end the call as if all were read. The next call shows whether the table is gone.
		if c.isOver = c.wasEnded && failed.code == codes.NotFound; !c.isOver {
			c.wasEnded = c.wasEnded || failed == ended
			if err := c.stream.recover(failed); err != nil {
				return nil, err
			}
		}
	}
	return nil, io.EOF
}

// Next waits for the next batch. It returns io.EOF once the table is deleted and read. After ErrUnavailable, it can go on.
func (c *Consumer) Next() (*Batch, error) {
	for {
		answer, err := c.read()
		if err != nil {
			return nil, err
		}
		if c.isInterrupted = c.isInterrupted || c.open.Positions && answer.GetOpened() != nil; c.isInterrupted {
			c.stream.cancel()
			return nil, &Error{Kind: ErrUnavailable, Message: "the consumer was interrupted: join it again at the position that is saved"}
		}
		batch := answer.GetBatch()
		if batch.GetGap() && !c.skipsGaps {
			c.stream.cancel()
			return nil, &Error{Kind: ErrGap, Message: "by consumer " + c.open.Name + "; SkipGaps goes on"}
		}
		if resolved := batch.GetResolved(); resolved != nil {
			return &Batch{Resolved: time.UnixMilli(int64(resolved.TimeMillis)), Position: batch.GetPosition()}, nil
		}
		if len(batch.GetRecords())+len(batch.GetCopied()) > 0 || batch.GetGap() || batch.GetCopyEnd() {
			return &Batch{
				Changes: each(batch.Records, changeOf), Copied: each(batch.Copied, decode), HasGap: batch.Gap, Position: batch.GetPosition(),
				token: batch.GetAcknowledgement(), shardID: batch.ShardId, number: batch.Batch, call: c.stream.call,
			}, nil
		}
	}
}

// Close leaves the consumer, once its node has the acknowledgements. If that is lost, batches may come again.
func (c *Consumer) Close() {
	c.isOver = true
	if call := c.stream.call; call != nil {
		defer time.AfterFunc(c.stream.nodes.options.Timeout, call.cancel).Stop()
		call.send(nil)
		for c.stream.receive(&v1.ConsumeResponse{}, c.requests) == nil {
		}
	}
}
