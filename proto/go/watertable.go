// Package watertable is the gRPC client of Watertable. The generated messages and stubs of all calls are in watertable/v1.
package watertable

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"watertable/internal/link"
	v1 "watertable/v1"
)

const (
	attemptMax = 5 * time.Second
	patience   = 30 * time.Second
	pause      = 200 * time.Millisecond
	credit     = 1000
)

var (
	// ErrGap says that a consumer has missed changes: they were trimmed, or the stream was off. Or a recovery may have lost some.
	ErrGap = errors.New("the consumer has missed changes")
	// ErrNoAnswer says that all attempts of 30 seconds have failed.
	ErrNoAnswer = errors.New("no node answers; a write may have happened")
)

// unanswered is the ErrNoAnswer of a call that writes nothing.
type unanswered struct{ cause string }

func (u unanswered) Error() string { return "no node answers" + u.cause }
func (unanswered) Unwrap() error   { return ErrNoAnswer }

// ofRead returns the error of a call that writes nothing.
func ofRead(err error) error {
	if !errors.Is(err, ErrNoAnswer) || errors.As(err, &unanswered{}) {
		return err
	}
	return unanswered{strings.TrimPrefix(err.Error(), ErrNoAnswer.Error())}
}

// Item is an item or a key.
type Item = map[string]*v1.AttributeValue

// Changes is a sequence for `for change, err := range`. An error ends it, except for ErrGap.
type Changes = func(yield func(*v1.Record, error) bool)

// S is a string value.
func S(text string) *v1.AttributeValue {
	return &v1.AttributeValue{Value: &v1.AttributeValue_S{S: text}}
}

// N is a number value, from any number or its text.
func N(number interface{}) *v1.AttributeValue {
	return &v1.AttributeValue{Value: &v1.AttributeValue_N{N: fmt.Sprint(number)}}
}

// Options say how to connect.
type Options struct {
	AccessKey string      // "ID:SECRET"; empty: calls are not signed
	TLS       *tls.Config // nil: no TLS
}

// Cluster is a connection to each node.
type Cluster struct {
	nodes []*grpc.ClientConn
	turn  atomic.Uint32
}

// Connect prepares connections to the nodes at these addresses, "host:port".
func Connect(options Options, addresses ...string) (*Cluster, error) {
	if len(addresses) == 0 {
		addresses = []string{"127.0.0.1:8000"}
	}
	cluster, bound := &Cluster{}, link.NewBinding(addresses)
	for _, address := range addresses {
		node, err := link.Dial(address, options.AccessKey, options.TLS, bound)
		if err != nil {
			cluster.Close()
			return nil, err
		}
		cluster.nodes = append(cluster.nodes, node)
	}
	return cluster, nil
}

// Conn is a connection for any stub. It leads to the node in use.
func (c *Cluster) Conn() *grpc.ClientConn { return c.nodes[c.turn.Load()%uint32(len(c.nodes))] }

// Close ends all connections.
func (c *Cluster) Close() {
	for _, node := range c.nodes {
		node.Close()
	}
}

// follow runs attempt, and after a passing error again at the next node. An attempt that lasts reports each answer.
func (c *Cluster) follow(ctx context.Context, attempt func(ctx context.Context, answered func()) error) error {
	for failingSince := (time.Time{}); ctx.Err() == nil; time.Sleep(pause) {
		turn := c.turn.Load()
		own, cancel := context.WithCancel(ctx)
		err := attempt(own, func() { failingSince = time.Time{} })
		cancel()
		switch status.Code(err) {
		case codes.Unavailable, codes.Aborted, codes.DeadlineExceeded, codes.ResourceExhausted:
			c.turn.CompareAndSwap(turn, turn+1)
		default:
			return err
		}
		if failingSince.IsZero() {
			failingSince = time.Now()
		} else if time.Since(failingSince) > patience {
			return fmt.Errorf("%w: %v", ErrNoAnswer, err)
		}
	}
	return ctx.Err()
}

// Call makes a call, at one node after another. A write of items counts once.
func (c *Cluster) Call(ctx context.Context, attempt func(context.Context, *grpc.ClientConn) error) error {
	key, attempts := make([]byte, 16), 0
	if _, err := rand.Read(key); err != nil {
		return err
	}
	isSent := false
	err := c.follow(ctx, func(ctx context.Context, _ func()) error {
		attempts++
		ctx = metadata.AppendToOutgoingContext(ctx, "idempotency-key", fmt.Sprintf("%x", key), "attempt", fmt.Sprint(attempts))
		ctx, cancel := context.WithTimeout(ctx, attemptMax)
		defer cancel()
		err := attempt(ctx, c.Conn())
		isSent = isSent || !strings.Contains(strings.ToLower(status.Convert(err).Message()), "error while dialing")
		return err
	})
	if !isSent {
		return ofRead(err)
	}
	return err
}

// Table is a table. Its calls go on at another node when one is lost.
type Table struct {
	cluster *Cluster
	name    string
}

// Table returns the table of this name.
func (c *Cluster) Table(name string) Table { return Table{c, name} }

// Put writes an item.
func (t Table) Put(ctx context.Context, item Item) error {
	return t.cluster.Call(ctx, func(ctx context.Context, node *grpc.ClientConn) error {
		_, err := v1.NewItemsClient(node).PutItem(ctx, &v1.PutItemRequest{TableName: t.name, Item: &v1.Item{Attributes: item}})
		return err
	})
}

// Get is a strongly consistent read. The item is nil if there is none.
func (t Table) Get(ctx context.Context, key Item) (item Item, err error) {
	request := &v1.GetItemRequest{TableName: t.name, Key: &v1.Item{Attributes: key}, ConsistentRead: true}
	err = t.cluster.Call(ctx, func(ctx context.Context, node *grpc.ClientConn) error {
		answer, err := v1.NewItemsClient(node).GetItem(ctx, request)
		item = answer.GetItem().GetAttributes()
		return err
	})
	return item, ofRead(err)
}

// Changes yields each change once, in order per key, until the stream is turned off. The zero time means the oldest kept.
func (t Table) Changes(ctx context.Context, since time.Time) Changes {
	return func(yield func(*v1.Record, error) bool) {
		request := &v1.SubscribeRequest{Start: v1.ShardIteratorType_SHARD_ITERATOR_TYPE_TRIM_HORIZON}
		if ms := uint64(since.UnixMilli()); !since.IsZero() {
			request.Start, request.TimestampMs = v1.ShardIteratorType_SHARD_ITERATOR_TYPE_AT_TIMESTAMP, &ms
		}
		err := t.cluster.Call(ctx, func(ctx context.Context, node *grpc.ClientConn) error {
			answer, err := v1.NewTablesClient(node).DescribeTable(ctx, &v1.DescribeTableRequest{TableName: t.name})
			if request.StreamArn = answer.GetTable().GetLatestStreamArn(); err == nil && request.StreamArn == "" {
				return fmt.Errorf("table %s has no stream", t.name)
			}
			return err
		})
		seen := map[string]*v1.ShardPosition{}
		subscribe := func(ctx context.Context, answered func()) error {
			request.Resume = nil
			for _, position := range seen {
				request.Resume = append(request.Resume, position)
			}
			stream, err := v1.NewStreamsClient(t.cluster.Conn()).Subscribe(ctx, request)
			for page := (*v1.SubscribeResponse)(nil); err == nil; answered() {
				if page, err = stream.Recv(); err != nil {
					break
				}
				for _, start := range page.Starts {
					if seen[start.ShardId] == nil {
						seen[start.ShardId] = start
					}
				}
				for _, finished := range page.Superseded {
					delete(seen, finished)
				}
				for _, record := range page.Records {
					if seen[page.ShardId] == nil {
						seen[page.ShardId] = &v1.ShardPosition{ShardId: page.ShardId}
					}
					seen[page.ShardId].SequenceNumber = record.SequenceNumber
					if !yield(record, nil) {
						return nil
					}
				}
			}
			return err
		}
		if err == nil {
			err = t.cluster.follow(ctx, subscribe)
		}
		if err != nil && err != io.EOF {
			yield(nil, ofRead(err))
		}
	}
}

// Consume yields this program's share of the changes, at least once. A batch is acknowledged when the loop has finished it.
func (t Table) Consume(ctx context.Context, name string) Changes {
	return func(yield func(*v1.Record, error) bool) {
		err := t.cluster.follow(ctx, func(ctx context.Context, answered func()) error {
			stream, err := v1.NewConsumersClient(t.cluster.Conn()).Consume(ctx)
			if err != nil {
				return err
			}
			// If a Send fails, the next Recv says why.
			open := &v1.OpenConsumer{TableName: t.name, Name: name, Credit: credit}
			_ = stream.Send(&v1.ConsumeRequest{Request: &v1.ConsumeRequest_Open{Open: open}})
			for ; ; answered() {
				answer, err := stream.Recv()
				batch := answer.GetBatch()
				mayLackChanges := batch.GetGap() || batch.GetRecovered()
				if err != nil || mayLackChanges && !yield(nil, ErrGap) {
					return err
				}
				if len(batch.GetCopied()) > 0 {
					return fmt.Errorf("consumer %s is copying the table: read it with ConsumersClient", name)
				}
				for _, record := range batch.GetRecords() {
					if !yield(record, nil) {
						return nil
					}
				}
				if count := len(batch.GetRecords()); count > 0 || mayLackChanges || batch.GetCopyEnd() {
					done := &v1.Acknowledge{ShardId: batch.ShardId, Batch: batch.Batch}
					_ = stream.Send(&v1.ConsumeRequest{Request: &v1.ConsumeRequest_Acknowledge{Acknowledge: done}})
					_ = stream.Send(&v1.ConsumeRequest{Request: &v1.ConsumeRequest_Credit{Credit: uint32(count)}})
				}
			}
		})
		if err != nil && err != io.EOF {
			yield(nil, ofRead(err))
		}
	}
}
