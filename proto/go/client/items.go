package client

import (
	"context"

	v1 "watertable/v1"
)

const writesMax, readsMax = 25, 100

// With has the expressions of a write, which are DynamoDB's. A call takes one at most.
type With struct {
	Condition string
	Values    Item              // for ":name"
	Names     map[string]string // for "#name"
}

// Read has the options of a read. A call takes one at most.
type Read struct {
	Projection string
	Names      map[string]string
	Eventual   bool // whether the table's local reads apply. An index is read so unless Consistent is set

	// The rest is for Query and Scan.
	Values            Item
	Filter            string
	Index             string
	Consistent        bool
	After             Item // the key of an item after which to begin
	PageSize          int
	Descending        bool // only for Query
	Segment, Segments int  // only for Scan: its number from 0, and how many there are
}

// Items is a sequence for `for item, err := range`. An error ends it.
type Items = func(yield func(Item, error) bool)

func optional[T comparable](value T) *T {
	var zero T
	if value == zero {
		return nil
	}
	return &value
}

// encoder keeps the first error of several values.
type encoder struct{ err error }

func (e *encoder) item(item any) *v1.Item {
	encoded, err := encode(item)
	if e.err == nil {
		e.err = err
	}
	return encoded
}

func (e *encoder) values(values Item) map[string]*v1.AttributeValue {
	return e.item(values).GetAttributes()
}

func only[T any](e *encoder, options []T) (one T) {
	if len(options) > 1 {
		e.err = rejected("a call takes one %T at most", one)
	} else if len(options) == 1 {
		one = options[0]
	}
	return one
}

func (t *Table) call(ctx context.Context, e encoder, method string, request, response any, how intent, key *v1.Item) error {
	if e.err != nil {
		return e.err
	}
	return t.nodes.call(ctx, "Items/"+method, request, response, how, &target{t.name, key})
}

// Put writes an item.
func (t *Table) Put(ctx context.Context, item any, options ...With) error {
	var e encoder
	with := only(&e, options)
	request := &v1.PutItemRequest{
		TableName: t.name, Item: e.item(item),
		ConditionExpression: optional(with.Condition), ExpressionAttributeValues: e.values(with.Values), ExpressionAttributeNames: with.Names,
	}
	return t.call(ctx, e, "PutItem", request, &v1.PutItemResponse{}, writeOnce, request.Item)
}

// Update returns the item as it is then.
func (t *Table) Update(ctx context.Context, key any, expression string, options ...With) (Item, error) {
	var e encoder
	with, answer := only(&e, options), &v1.UpdateItemResponse{}
	request := &v1.UpdateItemRequest{
		TableName: t.name, Key: e.item(key), UpdateExpression: &expression, ReturnValues: v1.ReturnValues_RETURN_VALUES_ALL_NEW,
		ConditionExpression: optional(with.Condition), ExpressionAttributeValues: e.values(with.Values), ExpressionAttributeNames: with.Names,
	}
	err := t.call(ctx, e, "UpdateItem", request, answer, writeOnce, request.Key)
	return decode(answer.Attributes), err
}

// Delete returns the item that was there, or nil.
func (t *Table) Delete(ctx context.Context, key any, options ...With) (Item, error) {
	var e encoder
	with, answer := only(&e, options), &v1.DeleteItemResponse{}
	request := &v1.DeleteItemRequest{
		TableName: t.name, Key: e.item(key), ReturnValues: v1.ReturnValues_RETURN_VALUES_ALL_OLD,
		ConditionExpression: optional(with.Condition), ExpressionAttributeValues: e.values(with.Values), ExpressionAttributeNames: with.Names,
	}
	err := t.call(ctx, e, "DeleteItem", request, answer, writeOnce, request.Key)
	return decode(answer.Attributes), err
}

func (r Read) isConsistent() bool { return r.Consistent || !r.Eventual && r.Index == "" }

// Get returns nil if there is no such item.
func (t *Table) Get(ctx context.Context, key any, options ...Read) (Item, error) {
	var e encoder
	how, answer := only(&e, options), &v1.GetItemResponse{}
	request := &v1.GetItemRequest{
		TableName: t.name, Key: e.item(key), ConsistentRead: how.isConsistent(),
		ProjectionExpression: optional(how.Projection), ExpressionAttributeNames: how.Names,
	}
	err := t.call(ctx, e, "GetItem", request, answer, read, request.Key)
	return decode(answer.Item), err
}

// inChunks stops at the first error.
func inChunks[T any](values []T, size int, use func([]T) error) (err error) {
	for ; len(values) > 0 && err == nil; values = values[size:] {
		if len(values) < size {
			size = len(values)
		}
		err = use(values[:size])
	}
	return err
}

// BatchWrite writes any number of different items. It is no transaction: ErrUnknown says that some may be written.
func (t *Table) BatchWrite(ctx context.Context, put, delete []any) error {
	var e encoder
	var all []*v1.WriteRequest
	for _, item := range put {
		all = append(all, &v1.WriteRequest{TableName: t.name, Request: &v1.WriteRequest_Put{Put: e.item(item)}})
	}
	for _, key := range delete {
		all = append(all, &v1.WriteRequest{TableName: t.name, Request: &v1.WriteRequest_Delete{Delete: e.item(key)}})
	}
	if e.err != nil {
		return e.err
	}
	hasWritten := false
	err := inChunks(all, writesMax, func(writes []*v1.WriteRequest) error {
		return t.nodes.repeat(ctx, func() (bool, error) {
			answer := &v1.BatchWriteItemResponse{}
			if err := t.nodes.call(ctx, "Items/BatchWriteItem", &v1.BatchWriteItemRequest{Requests: writes}, answer, writeOnce, nil); err != nil {
				return false, err
			}
			hasWritten = hasWritten || len(answer.Unprocessed) < len(writes)
			if writes = answer.Unprocessed; len(writes) == 0 {
				return false, nil
			}
			return true, &Error{Kind: ErrUnavailable, Message: "writes stay unprocessed"}
		})
	})
	if hasWritten && err != nil {
		return &Error{Kind: ErrUnknown, Message: "only a part of the batch is written: " + err.Error()}
	}
	return err
}

// BatchGet returns the items that exist, of any number of different keys, in no order.
func (t *Table) BatchGet(ctx context.Context, keys []any, options ...Read) (found []Item, err error) {
	var e encoder
	how, all := only(&e, options), each(keys, e.item)
	if e.err != nil {
		return nil, e.err
	}
	err = inChunks(all, readsMax, func(keys []*v1.Item) error {
		wanted := []*v1.KeysOfTable{{
			TableName: t.name, Keys: keys, ConsistentRead: how.isConsistent(),
			ProjectionExpression: optional(how.Projection), ExpressionAttributeNames: how.Names,
		}}
		return t.nodes.repeat(ctx, func() (bool, error) {
			answer := &v1.BatchGetItemResponse{}
			if err := t.nodes.call(ctx, "Items/BatchGetItem", &v1.BatchGetItemRequest{Requests: wanted}, answer, read, nil); err != nil {
				return false, err
			}
			for _, table := range answer.Responses {
				found = append(found, each(table.Items, decode)...)
			}
			if wanted = answer.Unprocessed; len(wanted) == 0 {
				return false, nil
			}
			return true, &Error{Kind: ErrUnavailable, Message: "keys stay unprocessed"}
		})
	})
	return found, err
}
