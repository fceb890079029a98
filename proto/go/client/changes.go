package client

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"strings"
	"time"

	v1 "watertable/v1"
)

// How far the clocks may differ if Latest must be resumed by its time.
const margin = 2 * time.Second

// Change is a change of an item.
type Change struct {
	Event          string // "INSERT", "MODIFY" or "REMOVE"
	Key, New, Old  Item
	ID             string // the same each time that the change is read
	SequenceNumber string
	Time           time.Time
	Committed      time.Time // when it counts: the same for all changes of a transaction. Resolved times refer to this
	IsExpiry       bool
	TransactionID  string
	Writer         Writer // empty unless the table recorded writers at the time
}

// Writer says who made a change.
type Writer struct {
	Name        string // that of the access key, or its id if it has none. Other writers are in parentheses, such as "(expiry)"
	Traceparent string // the W3C traceparent of the request; empty: it had no valid one
}

func changeOf(record *v1.Record) Change {
	return Change{
		Committed: time.UnixMilli(int64(record.CommittedMs)),
		Event:     strings.TrimPrefix(record.EventName.String(), "EVENT_NAME_"), ID: record.EventId, SequenceNumber: record.SequenceNumber,
		Key: decode(record.Keys), New: decode(record.NewImage), Old: decode(record.OldImage),
		Time: time.UnixMilli(int64(record.CreatedMs)), IsExpiry: record.IsExpiry, TransactionID: record.Transaction.GetId(),
		Writer: Writer{Name: record.Writer.GetName(), Traceparent: record.Writer.GetTraceparent()},
	}
}

// millisOf rounds up, because 0 means never.
func millisOf(interval time.Duration) uint32 {
	return uint32((interval + time.Millisecond - 1).Milliseconds())
}

// Start says where a reader begins. The zero value is Oldest.
type Start struct {
	kind     v1.ConsumerStart
	millis   *uint64
	position *string
}

// Where a reader can begin. Only a consumer can begin with a Snapshot of the table.
var (
	Oldest   = Start{}
	Latest   = Start{kind: v1.ConsumerStart_CONSUMER_START_LATEST}
	Snapshot = Start{kind: v1.ConsumerStart_CONSUMER_START_SNAPSHOT}
)

// At begins with the first change that is not older.
func At(since time.Time) Start {
	millis := uint64(since.UnixMilli())
	return Start{kind: v1.ConsumerStart_CONSUMER_START_AT_TIMESTAMP, millis: &millis}
}

// After begins at a position that was saved: Changes.Position for changes, and Batch.Position for a consumer.
func After(position string) Start {
	return Start{kind: v1.ConsumerStart_CONSUMER_START_POSITION, position: &position}
}

type position struct {
	Stream  string            `json:"stream"`
	SinceMs *uint64           `json:"sinceMs"`
	Shards  map[string]string `json:"shards"`
}

// Changes has each change once, in order for each key. It is for one goroutine; cancel its context to stop it from another.
type Changes struct {
	table                   *Table
	stream                  stream[v1.SubscribeResponse]
	position                position
	page                    *v1.SubscribeResponse
	unended                 map[string]bool
	interval                time.Duration
	isLatest, isNew, isOver bool
}

// Changes follows the table's stream.
func (t *Table) Changes(ctx context.Context, start Start) (*Changes, error) {
	return t.ResolvedChanges(ctx, start, 0)
}

// ResolvedChanges does the same, and NextEvent has a resolved time at this interval.
func (t *Table) ResolvedChanges(ctx context.Context, start Start, interval time.Duration) (*Changes, error) {
	subscription := stream[v1.SubscribeResponse]{ctx: ctx, nodes: t.nodes, method: "Streams/Subscribe", readAhead: 1}
	changes := &Changes{table: t, interval: interval, stream: subscription, page: &v1.SubscribeResponse{}, unended: map[string]bool{}}
	if start == Snapshot {
		return nil, rejected("only a consumer can begin with a snapshot")
	} else if start.position != nil {
		if json.Unmarshal([]byte(*start.position), &changes.position) != nil || changes.position.Shards == nil {
			return nil, rejected("this is no position of changes")
		} else if !strings.Contains(changes.position.Stream, ":table/"+t.name+"/stream/") {
			return nil, rejected("this is no position of table %s", t.name)
		}
		return changes, changes.read(ctx)
	}
	info, err := t.Describe(ctx)
	if err != nil {
		return nil, err
	} else if info.StreamArn == "" {
		return nil, rejected("table %s has no stream", t.name)
	}
	if changes.isLatest = start == Latest; changes.isLatest {
		start = At(time.Now().Add(-margin))
	}
	changes.position = position{info.StreamArn, start.millis, map[string]string{}}
	return changes, changes.read(ctx)
}

// Position is the place after the last change that was handed out.
func (c *Changes) Position() string {
	text, _ := json.Marshal(c.position) // it has only texts and a number
	return string(text)
}

func (c *Changes) requests() []any {
	request := &v1.SubscribeRequest{StreamArn: c.position.Stream, Start: v1.ShardIteratorType_SHARD_ITERATOR_TYPE_TRIM_HORIZON}
	request.ResolvedIntervalMs = millisOf(c.interval)
	if c.isLatest {
		request.Start = v1.ShardIteratorType_SHARD_ITERATOR_TYPE_LATEST
	} else if c.position.SinceMs != nil {
		request.Start, request.TimestampMs = v1.ShardIteratorType_SHARD_ITERATOR_TYPE_AT_TIMESTAMP, c.position.SinceMs
	}
	for id, number := range c.position.Shards {
		request.Resume = append(request.Resume, &v1.ShardPosition{ShardId: id, SequenceNumber: number})
	}
	c.isNew = true
	return []any{request, nil}
}

func (c *Changes) read(wait context.Context) error {
	for {
		page, failed := c.stream.receive(wait, c.requests)
		if failed == nil {
			c.note(page)
			return nil
		}
		// A node that stops may end the call as if all were read.
		if failed == ended && (c.isNew || len(c.unended) == 0) {
			return c.end()
		}
		if err := c.stream.recover(wait, failed); err != nil {
			return err
		}
	}
}

func (c *Changes) end() error {
	info, err := c.table.Describe(c.stream.ctx)
	// It is rejected if the table is deleted, or this key may only read its stream.
	if err != nil && !errors.Is(err, ErrRejected) {
		return err
	} else if info.StreamArn != "" && info.StreamArn != c.position.Stream {
		return &Error{Kind: ErrGap, Message: "this stream has ended, and table " + info.Name + " has another one by now"}
	}
	c.isOver = true
	return nil
}

func (c *Changes) note(page *v1.SubscribeResponse) {
	c.page, c.isLatest, c.isNew = page, false, false
	for _, start := range page.Starts {
		if c.position.Shards[start.ShardId] == "" {
			c.position.Shards[start.ShardId] = start.SequenceNumber
		}
	}
	if len(page.RootShardIds) > 0 {
		c.unended = map[string]bool{}
	}
	for _, id := range append(page.RootShardIds, page.ShardId) {
		c.unended[id] = true
	}
	if page.ShardEnd || page.ShardId == "" {
		delete(c.unended, page.ShardId)
	}
}

// Next waits for the next change. It returns io.EOF once the stream is off and read. After ErrUnavailable, it can go on.
func (c *Changes) Next() (Change, error) { return c.NextContext(c.stream.ctx) }

// NextContext is like Next, but also returns once wait is done. Nothing is lost then, and it can go on.
func (c *Changes) NextContext(wait context.Context) (Change, error) {
	for {
		if event, err := c.nextEvent(wait); err != nil || event.Resolved.IsZero() {
			return event.Change, err
		}
	}
}

// Event is a resolved time, or else a change.
type Event struct {
	Resolved time.Time // no later change is Committed at or before it
	Change   Change
}

// NextEvent is like Next, but returns resolved times, too.
func (c *Changes) NextEvent() (Event, error) { return c.nextEvent(c.stream.ctx) }

func (c *Changes) nextEvent(wait context.Context) (Event, error) {
	for len(c.page.Records) == 0 {
		for _, finished := range c.page.Superseded {
			delete(c.position.Shards, finished)
		}
		if c.isOver {
			return Event{}, io.EOF
		}
		if err := c.read(wait); err != nil {
			return Event{}, err
		} else if c.page.ResolvedMs != nil && !c.isOver {
			return Event{Resolved: time.UnixMilli(int64(*c.page.ResolvedMs))}, nil
		}
	}
	record := c.page.Records[0]
	c.page.Records, c.position.Shards[c.page.ShardId] = c.page.Records[1:], record.SequenceNumber
	return Event{Change: changeOf(record)}, nil
}

// Close ends the subscription.
func (c *Changes) Close() {
	c.isOver = true
	c.stream.cancel()
}
