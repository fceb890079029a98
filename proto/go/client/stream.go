package client

import (
	"context"
	"io"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Each call's first message comes at once, so a node that sends none is frozen.
const firstMessageMax = 10 * time.Second

var (
	ended = &failure{code: codes.Unavailable, message: "the node has ended the call"}
	// waitEnded says that the context of one read is done. The call stays as it is.
	waitEnded = &failure{code: codes.Canceled, message: "nothing has come in time"}
	errSilent = status.Error(codes.DeadlineExceeded, "the node has not answered")
)

// stream is a streaming call that can be opened again at another node.
type stream[M any] struct {
	ctx       context.Context
	nodes     *nodes
	method    string
	readAhead int          // how many messages are read before the program asks for them
	call      *openCall[M] // nil while it is not open
	failures  int
	deadline  time.Time
}

// arrival is a message, or the end of a call.
type arrival[M any] struct {
	message *M
	err     error
}

// openCall is one call at one node. A goroutine owns its reads, so a wait can end without losing a message.
type openCall[M any] struct {
	grpc.ClientStream
	address  string
	cancel   context.CancelFunc
	arrivals chan arrival[M]

	sending  sync.Mutex
	isClosed bool
}

// send ends the client's side with nil. If it fails, the next receive says why.
func (c *openCall[M]) send(request any) {
	c.sending.Lock()
	defer c.sending.Unlock()
	if request == nil {
		c.isClosed, _ = true, c.CloseSend()
	} else if !c.isClosed {
		_ = c.SendMsg(request)
	}
}

// readAll closes arrivals if the call is cancelled.
func (c *openCall[M]) readAll(ctx context.Context, known *addresses) {
	defer close(c.arrivals)
	silence := time.AfterFunc(firstMessageMax, c.cancel)
	for isFirst := true; ; isFirst = false {
		next := arrival[M]{message: new(M)}
		next.err = c.RecvMsg(next.message)
		if isFirst && !silence.Stop() {
			c.arrivals <- arrival[M]{err: errSilent} // the channel is still empty
			return
		}
		if isFirst && next.err == nil {
			header, _ := c.Header() // a message has come after it
			known.discover(header.Get(nodesHeader))
		}
		select {
		case c.arrivals <- next:
		case <-ctx.Done():
			return
		}
		if next.err != nil {
			return
		}
	}
}

func (s *stream[M]) open(wait context.Context, requests []any) *failure {
	address := s.nodes.choose(wait)
	ctx, cancel := context.WithCancel(s.ctx)
	call := &openCall[M]{address: address, cancel: cancel, arrivals: make(chan arrival[M], s.readAhead)}
	connection, err := s.nodes.connection(address)
	if err == nil {
		kind := &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}
		call.ClientStream, err = connection.NewStream(s.nodes.withDiscovery(ctx), kind, "/watertable.v1."+s.method)
	}
	if err != nil {
		cancel()
		return s.nodes.judge(address, err, true)
	}
	s.call = call
	for _, request := range requests {
		call.send(request)
	}
	go call.readAll(ctx, s.nodes.addresses)
	return nil
}

// receive opens the call with these requests, unless it is open. It returns waitEnded once wait is done.
func (s *stream[M]) receive(wait context.Context, requests func() []any) (*M, *failure) {
	if s.call == nil {
		if failed := s.open(wait, requests()); failed != nil {
			return nil, failed
		}
	}
	select {
	case next, isOpen := <-s.call.arrivals:
		if !isOpen {
			next.err = status.Error(codes.Canceled, "the call was cancelled")
		}
		return s.onArrival(next)
	case <-wait.Done():
		return nil, waitEnded
	}
}

// hasArrival tells whether a message or the end of the call waits already.
func (s *stream[M]) hasArrival() bool { return s.call != nil && len(s.call.arrivals) > 0 }

func (s *stream[M]) onArrival(next arrival[M]) (*M, *failure) {
	address := s.call.address
	if next.err != nil {
		s.cancel()
	} else {
		s.failures = 0
	}
	if next.err == io.EOF {
		return nil, ended
	}
	return next.message, s.nodes.judge(address, next.err, false)
}

// recover waits until the call may be opened again, or returns the failure.
func (s *stream[M]) recover(wait context.Context, failed *failure) error {
	if err := wait.Err(); err != nil && !failed.isRejection() {
		return failed.asError(false, err)
	}
	if s.failures++; s.failures == 1 {
		s.deadline = time.Now().Add(s.nodes.options.Timeout)
	}
	if failed.isRejection() || !s.nodes.pause(s.ctx, s.failures, s.deadline) {
		s.failures = 0
		return failed.asError(false, s.ctx.Err())
	}
	return nil
}

// finish ends the client's side, and waits until the node has ended its own.
func (s *stream[M]) finish() {
	if call := s.call; call != nil {
		defer time.AfterFunc(s.nodes.options.Timeout, call.cancel).Stop()
		call.send(nil)
		for range call.arrivals {
		}
		s.cancel()
	}
}

func (s *stream[M]) cancel() {
	if s.call != nil {
		s.call.cancel()
		s.call = nil
	}
}
