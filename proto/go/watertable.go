// Package watertable connects the generated stubs of all calls, which are in watertable/v1. The client is watertable/client.
package watertable

import (
	"crypto/tls"

	"google.golang.org/grpc"

	"watertable/internal/link"
)

// Options say how to connect.
type Options struct {
	AccessKey string      // "ID:SECRET"; empty: calls are not signed
	TLS       *tls.Config // nil: no TLS
}

// Cluster is a connection to a node.
type Cluster struct{ node *grpc.ClientConn }

// Connect prepares a connection to the node at the first of these addresses, "host:port".
func Connect(options Options, addresses ...string) (*Cluster, error) {
	if len(addresses) == 0 {
		addresses = []string{"127.0.0.1:8000"}
	}
	node, err := link.Dial(addresses[0], options.AccessKey, options.TLS, link.NewBinding(addresses[:1]))
	if err != nil {
		return nil, err
	}
	return &Cluster{node}, nil
}

// Conn is a connection for any stub.
func (c *Cluster) Conn() *grpc.ClientConn { return c.node }

// Close ends the connection.
func (c *Cluster) Close() { c.node.Close() }
