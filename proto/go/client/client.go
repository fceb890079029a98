// Package client is the client of Watertable. A call is repeated until its timeout, and a write counts once.
package client

import (
	"context"
	"crypto/tls"
	"errors"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"watertable/internal/link"
	v1 "watertable/v1"
)

// A node remembers an idempotency key for three minutes.
const timeoutMax = 150 * time.Second

var errClosed = status.Error(codes.FailedPrecondition, "the client is closed")

// Options say how to connect. Write this and the other structs with the names of their fields: they may get more.
type Options struct {
	AccessKey string        // "ID:SECRET"; empty: calls are not signed
	TLS       *tls.Config   // nil: no TLS, unless an address has "https://"
	Timeout   time.Duration // how long a call is repeated: up to 150 s; 0: 30 s
}

// Client is a cluster. Goroutines may share it.
type Client struct{ nodes *nodes }

// New takes the addresses of some nodes, as "host:port" or URLs. One is enough: the client learns the others. It connects with its first call.
func New(options Options, urls ...string) (*Client, error) {
	if options.Timeout == 0 {
		options.Timeout = 30 * time.Second
	}
	if len(urls) == 0 || options.Timeout < 0 || options.Timeout > timeoutMax {
		return nil, errors.New("give an address, and a timeout of up to " + timeoutMax.String())
	}
	if options.AccessKey != "" && !strings.Contains(options.AccessKey, ":") {
		return nil, errors.New("an access key is ID:SECRET")
	}
	addresses := each(urls, func(url string) string {
		if options.TLS == nil && strings.HasPrefix(url, "https://") {
			options.TLS = &tls.Config{}
		}
		return strings.TrimSuffix(strings.TrimPrefix(strings.TrimPrefix(url, "https://"), "http://"), "/")
	})
	return &Client{&nodes{
		options: options, addresses: newAddresses(addresses), binding: link.NewBinding(addresses), connections: map[string]*grpc.ClientConn{},
		routes: map[string]routes{}, reached: map[string]bool{}, avoidedUntil: map[string]time.Time{}, closing: make(chan struct{}),
	}}, nil
}

// Close ends all connections. Loops of Process first finish their running handlers.
func (c *Client) Close() { c.nodes.close() }

// Table makes no call.
func (c *Client) Table(name string) *Table { return &Table{c.nodes, name} }

// NewTable describes a table that is to be made.
type NewTable struct {
	Key           string // such as "id:S"
	Sort          string // likewise; empty: none
	Stream        View   // empty: none
	Indexes       []Index
	Partitions    int           // 0: the node's default
	Retention     time.Duration // 0: 24 hours
	RecordWriters bool          // whether its changes name their writer
	VectorIndexes []VectorIndex
}

// CreateTable returns when the table can be used.
func (c *Client) CreateTable(ctx context.Context, name string, new NewTable) (*Table, error) {
	var e encoder
	vectorIndexes := each(new.VectorIndexes, e.vectorIndex)
	if e.err != nil {
		return nil, e.err
	}
	request := &v1.CreateTableRequest{
		TableName: name, KeySchema: &v1.KeySchema{PartitionKey: keyAttribute(new.Key), SortKey: keyAttribute(new.Sort)},
		Indexes: each(new.Indexes, Index.message), Partitions: uint32(new.Partitions), RetentionMs: uint64(new.Retention.Milliseconds()),
		RecordWriters: new.RecordWriters, VectorIndexes: vectorIndexes,
	}
	if new.Stream != "" {
		request.Stream = new.Stream.message()
	}
	if err := c.nodes.call(ctx, "Tables/CreateTable", request, &v1.CreateTableResponse{}, write, nil); err != nil {
		return nil, err
	}
	table := c.Table(name)
	return table, table.awaitActive(ctx)
}

// DeleteTable deletes a table and its items.
func (c *Client) DeleteTable(ctx context.Context, name string) error {
	return c.nodes.call(ctx, "Tables/DeleteTable", &v1.DeleteTableRequest{TableName: name}, &v1.DeleteTableResponse{}, write, nil)
}

// ListTables returns the names of all tables.
func (c *Client) ListTables(ctx context.Context) (names []string, err error) {
	for request := (&v1.ListTablesRequest{}); ; {
		page := &v1.ListTablesResponse{}
		if err := c.nodes.call(ctx, "Tables/ListTables", request, page, read, nil); err != nil {
			return nil, err
		}
		names = append(names, page.TableNames...)
		if request.ExclusiveStartTableName = page.LastEvaluatedTableName; page.LastEvaluatedTableName == nil {
			return names, nil
		}
	}
}
