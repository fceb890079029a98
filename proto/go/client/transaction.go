package client

import (
	"context"
	"strings"

	v1 "watertable/v1"
)

// Transaction has up to 100 writes and acknowledgements, of which Client.Commit does all or none. The zero value is empty.
type Transaction struct {
	encoder     encoder
	writes      []*v1.TransactWrite
	batches     []*Batch
	traceparent string // empty: that of the context
}

func (t *Transaction) add(table string, write *v1.TransactWrite, with With) *Transaction {
	write.TableName, write.ConditionExpression = table, optional(with.Condition)
	write.ExpressionAttributeValues, write.ExpressionAttributeNames = t.encoder.values(with.Values), with.Names
	t.writes = append(t.writes, write)
	return t
}

// Put adds a put.
func (t *Transaction) Put(table string, item any, options ...With) *Transaction {
	return t.add(table, &v1.TransactWrite{Action: &v1.TransactWrite_Put{Put: t.encoder.item(item)}}, only(&t.encoder, options))
}

// Update adds an update.
func (t *Transaction) Update(table string, key any, expression string, options ...With) *Transaction {
	write := &v1.TransactWrite{Action: &v1.TransactWrite_Update{Update: t.encoder.item(key)}, UpdateExpression: &expression}
	return t.add(table, write, only(&t.encoder, options))
}

// Delete adds a deletion.
func (t *Transaction) Delete(table string, key any, options ...With) *Transaction {
	return t.add(table, &v1.TransactWrite{Action: &v1.TransactWrite_Delete{Delete: t.encoder.item(key)}}, only(&t.encoder, options))
}

// Check adds a condition on an item that is not written.
func (t *Transaction) Check(table string, key any, with With) *Transaction {
	return t.add(table, &v1.TransactWrite{Action: &v1.TransactWrite_Check{Check: t.encoder.item(key)}}, with)
}

// Acknowledge makes the batch's changes count exactly once. Its consumer needs Transactions.
func (t *Transaction) Acknowledge(batch *Batch) *Transaction {
	if len(batch.Changes)+len(batch.Copied) > 0 && batch.token == "" {
		t.encoder.err = rejected("a transaction acknowledges only changes, of a consumer with Transactions")
	}
	t.batches = append(t.batches, batch)
	return t
}

// acknowledging returns a copy that also acknowledges the batch.
func (t *Transaction) acknowledging(batch *Batch) *Transaction {
	whole := &Transaction{encoder: t.encoder, writes: t.writes, traceparent: t.traceparent}
	for _, other := range t.batches {
		if other != batch {
			whole.batches = append(whole.batches, other)
		}
	}
	return whole.Acknowledge(batch)
}

// outcomeOf tells whether a transaction has only met others, and its error.
func outcomeOf(reasons []*v1.CancellationReason) (isConflict bool, err error) {
	if len(reasons) == 0 {
		return false, nil
	}
	cancelled := &Error{Kind: ErrUnavailable, Reason: "TransactionConflictException"}
	var causes []string
	for _, reason := range reasons {
		cancelled.Codes = append(cancelled.Codes, reason.Code)
		if reason.Code != "None" {
			causes = append(causes, reason.Message)
		}
		if reason.Code == "AcknowledgementRefused" {
			cancelled.Kind, cancelled.Reason = ErrDuplicate, "TransactionCanceledException"
		} else if reason.Code != "None" && reason.Code != "TransactionConflict" && cancelled.Kind != ErrDuplicate {
			cancelled.Kind, cancelled.Reason = ErrCancelled, "TransactionCanceledException"
		}
	}
	cancelled.Message = strings.Join(causes, "; ")
	return cancelled.Kind == ErrUnavailable, cancelled
}

// Commit returns ErrCancelled if a condition fails, and ErrDuplicate if an acknowledgement is refused.
func (c *Client) Commit(ctx context.Context, t *Transaction) error {
	if t.traceparent != "" {
		ctx = WithTraceparent(ctx, t.traceparent)
	}
	request, err := &v1.TransactWriteItemsRequest{Writes: t.writes}, t.encoder.err
	var named []*Batch
	for _, batch := range t.batches {
		if batch.token != "" {
			named, request.Acknowledgements = append(named, batch), append(request.Acknowledgements, batch.token)
		}
	}
	if err == nil && len(t.writes)+len(named) > 0 {
		err = c.nodes.repeat(ctx, func() (bool, error) {
			answer := &v1.TransactWriteItemsResponse{}
			if err := c.nodes.call(ctx, "Transactions/TransactWriteItems", request, answer, writeOnce, nil); err != nil {
				return false, err
			}
			for at, reason := range answer.CancellationReasons {
				if reason.Code == "AcknowledgementRefused" {
					named[at-len(t.writes)].settle(true)
				}
			}
			return outcomeOf(answer.CancellationReasons)
		})
	}
	if err != nil {
		return err
	}
	for _, batch := range t.batches {
		batch.settle(batch.token != "")
	}
	return nil
}

// Key names an item of any table.
type Key struct {
	Table string
	Key   any
}

// TransactGet reads up to 100 items as of one moment. Those that do not exist are nil.
func (c *Client) TransactGet(ctx context.Context, keys ...Key) ([]Item, error) {
	var e encoder
	gets := each(keys, func(it Key) *v1.TransactGet { return &v1.TransactGet{TableName: it.Table, Key: e.item(it.Key)} })
	if e.err != nil {
		return nil, e.err
	}
	answer := &v1.TransactGetItemsResponse{}
	err := c.nodes.repeat(ctx, func() (bool, error) {
		if err := c.nodes.call(ctx, "Transactions/TransactGetItems", &v1.TransactGetItemsRequest{Gets: gets}, answer, read, nil); err != nil {
			return false, err
		}
		return outcomeOf(answer.CancellationReasons)
	})
	return each(answer.Results, func(it *v1.TransactGetResult) Item { return decode(it.Item) }), err
}
