package client

// The node keeps the order of Process (CONSUMER_DELIVERY_SEQUENTIAL): it sends one batch for each free worker, never two of
// one shard, and repeats a batch that is given back. This loop only runs the handlers, and tells the node how they have ended.

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"runtime/debug"
	"sync"

	v1 "watertable/v1"
)

// A transaction has at most 100 actions: one for each change, and the acknowledgement.
const transactionCredit = 99

// Decision says what to do with a batch whose handler has failed.
type Decision int

// Retry hands out the same changes again after a pause. Skip acknowledges the batch. Stop has Process return the error.
const (
	Retry Decision = iota
	Skip
	Stop
)

// Process has the options of Table.Process. Credit is the most changes in a batch; 0: 1,000, and 99 for ProcessTransactions.
type Process struct {
	Consume
	Workers   int                                    // how many batches are handled at the same time, each of another shard; 0: 1
	UntilIdle bool                                   // whether to return once all changes of the consumer are acknowledged, by any member
	OnError   func(err error, batch *Batch) Decision // nil: retry for ever
}

// Process joins a consumer, and calls the handler with this program's share of its changes.
//
// A handler that returns nil acknowledges its batch. An error or a panic is logged, and the handler gets the same changes again
// after a growing pause. Later changes of that shard wait meanwhile. A gap or a recovery returns ErrGap, unless
// SkipGaps is set.
//
// Once ctx is done or the client is closed, running handlers finish, and Process returns nil. The handlers get ctx itself.
// With UntilIdle, a deadline that comes before the consumer has caught up returns context.DeadlineExceeded.
func (t *Table) Process(ctx context.Context, name string, how Process, handler func(context.Context, *Batch) error) error {
	if how.Transactions {
		return rejected("with Transactions, call ProcessTransactions")
	}
	return t.process(ctx, name, how, func(ctx context.Context, batch *Batch) (*Transaction, error) {
		return nil, handler(ctx, batch)
	})
}

// ProcessTransactions is like Process. The handler's transaction is committed together with the acknowledgement of its batch.
// It may be nil.
func (t *Table) ProcessTransactions(
	ctx context.Context, name string, how Process, handler func(context.Context, *Batch) (*Transaction, error),
) error {
	how.Transactions = true
	if how.Credit == 0 {
		how.Credit = transactionCredit
	}
	return t.process(ctx, name, how, handler)
}

type processor struct {
	client  *Client
	member  *member
	how     Process
	handler func(context.Context, *Batch) (*Transaction, error)

	ctx       context.Context // the program's
	active    context.Context // done once no further batch is to be started
	stop      context.CancelFunc
	running   sync.WaitGroup
	hasJoined bool

	failing sync.Once
	err     error // what has ended the loop
}

func (t *Table) process(
	ctx context.Context, name string, how Process, handler func(context.Context, *Batch) (*Transaction, error),
) error {
	if how.Workers == 0 {
		how.Workers = 1
	}
	if how.Workers < 0 || how.Credit < 0 {
		return rejected("Workers and Credit must not be negative")
	}
	if how.Positions && how.Workers > 1 {
		return rejected("Positions need 1 worker, because a position covers all shards")
	}
	defer t.nodes.hold()()
	p := &processor{client: &Client{t.nodes}, how: how, handler: handler, ctx: ctx}
	// The call outlives ctx, so that the last acknowledgements arrive.
	p.member = t.member(context.Background(), name, how.Consume, v1.ConsumerDelivery_CONSUMER_DELIVERY_SEQUENTIAL)
	p.member.open.UntilIdle = how.UntilIdle
	p.active, p.stop = context.WithCancel(ctx)
	go func() {
		select {
		case <-t.nodes.closing:
			p.stop()
		case <-p.active.Done():
		}
	}()
	if err := p.dispatch(); err != nil {
		p.fail(err)
	}
	p.stop()
	p.running.Wait()
	p.member.close()
	return p.err
}

func (p *processor) fail(err error) {
	p.failing.Do(func() { p.err = err })
	p.stop()
}

func (p *processor) dispatch() error {
	for {
		answer, err := p.member.read(p.active)
		message := answer.GetBatch()
		switch {
		case message.GetIdle():
			return p.member.gapError(message)
		case p.how.UntilIdle && errors.Is(p.active.Err(), context.DeadlineExceeded):
			return context.DeadlineExceeded
		case p.active.Err() != nil || err == io.EOF:
			return nil
		case err != nil:
			err = p.onOutage(err)
		case answer.GetOpened() != nil:
			p.onOpened()
		case message != nil:
			err = p.start(message)
		}
		if err != nil {
			return err
		}
	}
}

// onOutage returns the error, unless the loop is to wait until the cluster is back.
func (p *processor) onOutage(err error) error {
	if !errors.Is(err, ErrUnavailable) || p.how.UntilIdle || p.member.isInterrupted || !p.hasJoined {
		return err
	}
	log.Printf("consumer %s: the cluster is unavailable; retrying: %v", p.member.open.Name, err)
	return nil
}

func (p *processor) onOpened() {
	p.hasJoined = true
	// Handlers of an earlier call may still be running, and the node could send their shards again.
	p.running.Wait()
	sendPull(p.member.stream.call, p.how.Workers)
}

func (p *processor) start(message *v1.ConsumedBatch) error {
	if err := p.member.gapError(message); err != nil {
		return err
	}
	call := p.member.stream.call
	p.running.Add(1)
	go func() {
		defer p.running.Done()
		batch := batchOf(message, nil)
		if err := p.handle(batch, call); err != nil {
			p.onFailure(err, batch, call)
		}
		if p.active.Err() == nil {
			sendPull(call, 1)
		}
	}()
	return nil
}

// callHandler turns a panic into an error, because the program cannot recover from one in the loop's goroutine.
func (p *processor) callHandler(batch *Batch) (transaction *Transaction, err error) {
	defer func() {
		if value := recover(); value != nil {
			err = fmt.Errorf("the handler has panicked: %v\n%s", value, debug.Stack())
		}
	}()
	return p.handler(p.ctx, batch)
}

func (p *processor) handle(batch *Batch, call *memberCall) error {
	transaction, err := p.callHandler(batch)
	if err != nil {
		return err
	}
	if transaction != nil {
		// The handler has finished, so its work is committed even if ctx is done by now.
		err = p.client.Commit(context.Background(), transaction.acknowledging(batch))
	}
	if errors.Is(err, ErrDuplicate) {
		// An earlier attempt has committed, or the shard has another owner. The next call starts where the log says.
		log.Printf("consumer %s: an acknowledgement was refused; joining again", p.member.open.Name)
		call.send(nil)
		return nil
	}
	if err == nil && batch.Resolved.IsZero() {
		sendAcknowledgement(call, batch, transaction != nil)
	}
	return err
}

func (p *processor) onFailure(err error, batch *Batch, call *memberCall) {
	log.Printf("consumer %s: attempt %d at a batch of %s has failed: %v", p.member.open.Name, batch.Attempt, batch.ShardID, err)
	// The stop itself may have made the handler fail, so its batch must not be skipped. It comes again.
	if p.ctx.Err() != nil || p.active.Err() != nil {
		return
	}
	decision := Retry
	if p.how.OnError != nil {
		decision = p.how.OnError(err, batch)
	}
	switch {
	case decision == Stop:
		p.fail(err)
	case !batch.Resolved.IsZero():
		// A later time takes its place.
	case decision == Skip:
		sendAcknowledgement(call, batch, false)
	default:
		call.send(&v1.ConsumeRequest{Request: &v1.ConsumeRequest_Retry{Retry: &v1.RetryBatch{ShardId: batch.ShardID, Batch: batch.number}}})
	}
}
