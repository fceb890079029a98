package client

// This file has queries and scans.

import (
	"context"
	"encoding/base64"

	"google.golang.org/protobuf/proto"

	v1 "watertable/v1"
)

// Page is one page of a query or a scan. With a filter, it may have fewer items than its limit, or none, although more follow.
type Page struct {
	Items  []Item
	Cursor string // continues after this page; empty: this is the last. It is safe in a URL. It encodes a key, and does not hide it
}

type page interface {
	GetItems() []*v1.Item
	GetLastEvaluatedKey() *v1.Item
}

// pager reads the pages of one query or scan.
type pager struct {
	after   *v1.Item
	invalid error // what is wrong with the options
	next    func(start *v1.Item) (page, error)
}

func (p pager) all(yield func(Item, error) bool) {
	for start, err := p.after, p.invalid; ; {
		var found page
		if err == nil {
			found, err = p.next(start)
		}
		if err != nil {
			yield(nil, err)
			return
		}
		for _, item := range found.GetItems() {
			if !yield(decode(item), nil) {
				return
			}
		}
		if start = found.GetLastEvaluatedKey(); start == nil {
			return
		}
	}
}

func (p pager) one(cursor string) (Page, error) {
	start, err := p.after, p.invalid
	if err == nil && cursor != "" {
		start, err = keyOfCursor(cursor)
	}
	if err != nil {
		return Page{}, err
	}
	found, err := p.next(start)
	if err != nil {
		return Page{}, err
	}
	last, err := proto.Marshal(found.GetLastEvaluatedKey())
	return Page{Items: each(found.GetItems(), decode), Cursor: base64.RawURLEncoding.EncodeToString(last)}, err
}

func keyOfCursor(cursor string) (*v1.Item, error) {
	key := &v1.Item{}
	encoded, err := base64.RawURLEncoding.DecodeString(cursor)
	if err != nil || proto.Unmarshal(encoded, key) != nil || len(key.Attributes) == 0 {
		return nil, rejected("the cursor is not valid: pass that of the previous page unchanged")
	}
	return key, nil
}

// Query yields all items that match, read page by page.
func (t *Table) Query(ctx context.Context, keyCondition string, how Read) Items {
	return t.querying(ctx, keyCondition, how).all
}

// QueryPage reads up to how.PageSize items, after the page whose cursor is given. An empty cursor begins.
func (t *Table) QueryPage(ctx context.Context, keyCondition, cursor string, how Read) (Page, error) {
	return t.querying(ctx, keyCondition, how).one(cursor)
}

// Scan yields all items that match, read page by page.
func (t *Table) Scan(ctx context.Context, options ...Read) Items {
	return t.scanning(ctx, options).all
}

// ScanPage is like QueryPage.
func (t *Table) ScanPage(ctx context.Context, cursor string, options ...Read) (Page, error) {
	return t.scanning(ctx, options).one(cursor)
}

func (t *Table) querying(ctx context.Context, keyCondition string, how Read) pager {
	var e encoder
	after, values, isForward := e.item(how.After), e.values(how.Values), !how.Descending
	return pager{after, e.err, func(start *v1.Item) (page, error) {
		answer, request := &v1.QueryResponse{}, &v1.QueryRequest{
			TableName: t.name, KeyConditionExpression: &keyCondition, ScanIndexForward: &isForward, ExclusiveStartKey: start,
			FilterExpression: optional(how.Filter), ProjectionExpression: optional(how.Projection), IndexName: optional(how.Index),
			ExpressionAttributeValues: values, ExpressionAttributeNames: how.Names,
			ConsistentRead: how.isConsistent(), Limit: optional(uint32(how.PageSize)),
		}
		return answer, t.nodes.call(ctx, "Items/Query", request, answer, read, nil)
	}}
}

func (t *Table) scanning(ctx context.Context, options []Read) pager {
	var e encoder
	how := only(&e, options)
	after, values, segment := e.item(how.After), e.values(how.Values), uint32(how.Segment)
	return pager{after, e.err, func(start *v1.Item) (page, error) {
		answer, request := &v1.ScanResponse{}, &v1.ScanRequest{
			TableName: t.name, TotalSegments: optional(uint32(how.Segments)), ExclusiveStartKey: start,
			FilterExpression: optional(how.Filter), ProjectionExpression: optional(how.Projection), IndexName: optional(how.Index),
			ExpressionAttributeValues: values, ExpressionAttributeNames: how.Names,
			ConsistentRead: how.isConsistent(), Limit: optional(uint32(how.PageSize)),
		}
		if how.Segments > 0 {
			request.Segment = &segment
		}
		return answer, t.nodes.call(ctx, "Items/Scan", request, answer, read, nil)
	}}
}
