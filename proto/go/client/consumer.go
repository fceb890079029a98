package client

import (
	"context"
	"math"
	"sync"
	"time"

	v1 "watertable/v1"
)

// Consume has the options of a consumer.
type Consume struct {
	Start        Start    // it counts only for a new consumer; a position also moves one that has no members, or with Positions replaces them
	Filters      []string // patterns, as for triggers. Changes that match none count as acknowledged
	Projection   string
	Names        map[string]string
	Credit       int  // the most changes that are handed out and not acknowledged, and so the most in a batch; 0: 1,000
	Transactions bool // whether transactions acknowledge the batches
	Positions    bool // whether batches have a Position
	SkipGaps     bool
	Resolved     time.Duration // how often a batch has a Resolved time, and no changes
}

// Batch has changes of one shard, or items of a snapshot.
type Batch struct {
	Changes  []Change
	Copied   []Item
	HasGap   bool      // whether changes before it were missed, or are known to be lost in a recovery
	Position string    // where the consumer is after it
	Resolved time.Time // each change that is Committed up to it has been handed out here, or is acknowledged
	ShardID  string    // empty for a resolved time
	Attempt  int       // how often Process has handed these changes to this program, from 1

	WasRecovered bool // whether a recovery before it may have lost changes that the consumer had got

	token   string
	number  uint64
	call    *pulledCall // nil if there is nothing for Acknowledge to do
	settled sync.Once
}

func batchOf(message *v1.ConsumedBatch, call *pulledCall) *Batch {
	if resolved := message.GetResolved(); resolved != nil {
		return &Batch{Resolved: time.UnixMilli(int64(resolved.TimeMillis)), Position: message.GetPosition(), Attempt: 1}
	}
	return &Batch{
		Changes: each(message.Records, changeOf), Copied: each(message.Copied, decode), HasGap: message.Gap,
		Position: message.GetPosition(), ShardID: message.ShardId, Attempt: int(message.Attempt),
		token: message.GetAcknowledgement(), number: message.Batch, call: call, WasRecovered: message.Recovered,
	}
}

func sizeOf(message *v1.ConsumedBatch) int { return len(message.Records) + len(message.Copied) }

// Acknowledge acknowledges it, and all earlier batches of its shard. In a handler of Process, this does nothing.
func (b *Batch) Acknowledge() { b.settle(false) }

func (b *Batch) settle(isCommitted bool) {
	if b.call != nil {
		b.settled.Do(func() {
			sendAcknowledgement(b.call.memberCall, b, isCommitted)
			b.call.release(b.ShardID, b.number)
		})
	}
}

// pulledCall is one call of a consumer, and the credit that its unacknowledged batches hold. Any goroutine may acknowledge.
type pulledCall struct {
	*memberCall
	isPulling bool

	mutex sync.Mutex
	held  map[string]map[uint64]int // by shard and number
}

func (c *pulledCall) pull() {
	if !c.isPulling {
		c.isPulling = true
		sendPull(c.memberCall, 1)
	}
}

func (c *pulledCall) onBatch(message *v1.ConsumedBatch) {
	c.isPulling = false
	if sizeOf(message) == 0 {
		return
	}
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if c.held[message.ShardId] == nil {
		c.held[message.ShardId] = map[uint64]int{}
	}
	c.held[message.ShardId][message.Batch] = sizeOf(message)
}

// release gives back the credit of a shard's batches up to this one.
func (c *pulledCall) release(shardID string, upTo uint64) {
	credit := 0
	c.mutex.Lock()
	for number, size := range c.held[shardID] {
		if number <= upTo {
			credit += size
			delete(c.held[shardID], number)
		}
	}
	if len(c.held[shardID]) == 0 {
		delete(c.held, shardID)
	}
	c.mutex.Unlock()
	if credit > 0 {
		c.send(&v1.ConsumeRequest{Request: &v1.ConsumeRequest_Credit{Credit: uint32(credit)}})
	}
}

// Consumer is this program's share of a consumer. It is for one goroutine; cancel its context to stop it from another.
//
// An acknowledgement covers all earlier batches of its shard, also one that the program has failed to process.
type Consumer struct {
	member  *member
	call    *pulledCall
	arrived []*v1.ConsumedBatch // batches of the current call that are not handed out yet
}

// Consume joins a consumer, for a program with a loop of its own. Process is safer: it retries what has failed.
func (t *Table) Consume(ctx context.Context, name string, how Consume) (*Consumer, error) {
	consumer := &Consumer{member: t.member(ctx, name, how, v1.ConsumerDelivery_CONSUMER_DELIVERY_PULL)}
	return consumer, consumer.read(ctx)
}

// DeleteConsumer deletes a consumer and its position.
func (t *Table) DeleteConsumer(ctx context.Context, name string) error {
	request := &v1.DeleteConsumerRequest{TableName: t.name, Name: name}
	return t.nodes.call(ctx, "Consumers/DeleteConsumer", request, &v1.DeleteConsumerResponse{}, write, nil)
}

func (c *Consumer) read(wait context.Context) error {
	answer, err := c.member.read(wait)
	switch response := answer.GetResponse().(type) {
	case *v1.ConsumeResponse_Opened:
		c.call = &pulledCall{memberCall: c.member.stream.call, held: map[string]map[uint64]int{}}
		c.arrived = nil
	case *v1.ConsumeResponse_Batch:
		c.call.onBatch(response.Batch)
		c.arrived = append(c.arrived, response.Batch)
	case *v1.ConsumeResponse_Revoked:
		c.dropBatches(response.Revoked.ShardId)
	}
	return err
}

// dropBatches drops the waiting batches of a revoked shard, and the resolved times that count on them.
func (c *Consumer) dropBatches(shardID string) {
	var kept []*v1.ConsumedBatch
	for _, message := range c.arrived {
		if message.ShardId != shardID && message.Resolved == nil {
			kept = append(kept, message)
		}
	}
	c.arrived = kept
	c.call.release(shardID, math.MaxUint64)
}

func (c *Consumer) nextMessage(wait context.Context) (*v1.ConsumedBatch, error) {
	for {
		isCurrent := c.call != nil && c.call.memberCall == c.member.stream.call
		if !isCurrent {
			c.arrived = nil // the shards of a call that has ended are not this member's any more
		}
		// What has arrived is read first, because a revocation may wait behind a batch.
		if isCurrent && !c.member.stream.hasArrival() {
			if len(c.arrived) > 0 {
				message := c.arrived[0]
				c.arrived = c.arrived[1:]
				return message, nil
			}
			c.call.pull()
		}
		if err := c.read(wait); err != nil {
			return nil, err
		}
	}
}

// Next waits for the next batch. It returns io.EOF once the table is deleted and read. After ErrUnavailable, it can go on.
func (c *Consumer) Next() (*Batch, error) { return c.NextContext(c.member.stream.ctx) }

// NextContext is like Next, but also returns once wait is done. Nothing is lost then, and it can go on.
func (c *Consumer) NextContext(wait context.Context) (*Batch, error) {
	for {
		message, err := c.nextMessage(wait)
		if err != nil {
			return nil, err
		}
		if err := c.member.gapError(message); err != nil {
			c.member.stream.cancel()
			return nil, err
		}
		if sizeOf(message) > 0 || message.Gap || message.Recovered || message.CopyEnd || message.Resolved != nil {
			return batchOf(message, c.call), nil
		}
	}
}

// Close leaves the consumer, once its node has the acknowledgements. If that is lost, batches may come again.
func (c *Consumer) Close() { c.member.close() }
