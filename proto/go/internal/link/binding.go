package link

import (
	"context"
	"strings"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

const clusterHeader = "watertable-cluster"

var errOtherCluster = status.Error(codes.Aborted, "the node belongs to another cluster")

// Binding keeps a client with one cluster: the first that answers it. It follows a recovery, and leaves the cluster only when
// all addresses have answered for other clusters.
type Binding struct {
	mutex     sync.Mutex
	cluster   string
	addresses map[string]bool
	strangers map[string]bool
}

// NewBinding returns that of a client with these addresses.
func NewBinding(addresses []string) *Binding {
	bound := &Binding{addresses: map[string]bool{}, strangers: map[string]bool{}}
	for _, address := range addresses {
		bound.addresses[address] = true
	}
	return bound
}

// HasLeft tells whether the client has left its cluster, and has no other yet. Only a given address may then name one.
func (b *Binding) HasLeft() bool {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	return b.hasLeft()
}

// hasLeft needs the mutex.
func (b *Binding) hasLeft() bool { return b.cluster == "" && len(b.strangers) > 0 }

// name adds the cluster to a call, once it is known.
func (b *Binding) name(ctx context.Context) context.Context {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	if b.cluster == "" {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, clusterHeader, b.cluster)
}

// check takes note of an answer. It returns err, or an error of its own if a node of another cluster has taken the call.
func (b *Binding) check(address string, header, trailer metadata.MD, err error) error {
	if !b.admits(address, header) {
		return errOtherCluster
	}
	b.admits(address, trailer) // a refusal has only trailers
	return err
}

func (b *Binding) admits(address string, answer metadata.MD) bool {
	named := answer.Get(clusterHeader)
	if len(named) == 0 {
		return true
	}
	b.mutex.Lock()
	defer b.mutex.Unlock()
	if b.hasLeft() && !b.addresses[address] {
		return false
	}
	if b.cluster == "" || strings.HasPrefix(named[0]+".", b.cluster+".") {
		b.cluster = named[0]
		for stranger := range b.strangers {
			delete(b.strangers, stranger)
		}
		return true
	}
	// Addresses that the client has only learned do not count.
	if b.addresses[address] {
		b.strangers[address] = true
	}
	if len(b.strangers) == len(b.addresses) {
		b.cluster = ""
	}
	return false
}

// options make the calls to one address name the cluster, and read it from their answers.
func (b *Binding) options(address string) []grpc.DialOption {
	unary := func(
		ctx context.Context, method string, request, answer any, node *grpc.ClientConn, invoke grpc.UnaryInvoker,
		how ...grpc.CallOption,
	) error {
		var header, trailer metadata.MD
		err := invoke(b.name(ctx), method, request, answer, node, append(how, grpc.Header(&header), grpc.Trailer(&trailer))...)
		return b.check(address, header, trailer, err)
	}
	stream := func(
		ctx context.Context, kind *grpc.StreamDesc, node *grpc.ClientConn, method string, open grpc.Streamer,
		how ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		opened, err := open(b.name(ctx), kind, node, method, how...)
		if err != nil {
			return nil, err
		}
		return &boundStream{ClientStream: opened, binding: b, address: address}, nil
	}
	return []grpc.DialOption{grpc.WithUnaryInterceptor(unary), grpc.WithStreamInterceptor(stream)}
}

// boundStream checks the cluster of its first answer.
type boundStream struct {
	grpc.ClientStream
	binding   *Binding
	address   string
	isChecked bool
}

func (s *boundStream) RecvMsg(answer any) error {
	err := s.ClientStream.RecvMsg(answer)
	if s.isChecked {
		return err
	}
	s.isChecked = true
	header, _ := s.Header() // err says why there is none
	var trailer metadata.MD
	if err != nil {
		trailer = s.Trailer()
	}
	return s.binding.check(s.address, header, trailer, err)
}
