package client

import (
	"context"
	"io"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
)

var ended = &failure{code: codes.Unavailable, message: "the node has ended the call"}

// stream is a streaming call that can be opened again at another node.
type stream struct {
	ctx      context.Context
	nodes    *nodes
	method   string
	call     *openCall // nil while it is not open
	failures int
	deadline time.Time
}

type openCall struct {
	grpc.ClientStream
	address string
	cancel  context.CancelFunc

	sending  sync.Mutex
	isClosed bool
}

// send ends the client's side with nil. If it fails, the next receive says why.
func (c *openCall) send(request any) {
	c.sending.Lock()
	defer c.sending.Unlock()
	if request == nil {
		c.isClosed, _ = true, c.CloseSend()
	} else if !c.isClosed {
		_ = c.SendMsg(request)
	}
}

// receive opens the call with these requests, unless it is open.
func (s *stream) receive(answer any, requests func() []any) *failure {
	if s.call == nil {
		ctx, cancel := context.WithCancel(s.ctx)
		call := &openCall{address: s.nodes.address(), cancel: cancel}
		connection, err := s.nodes.connection(call.address)
		if err == nil {
			call.ClientStream, err = connection.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, "/watertable.v1."+s.method)
		}
		if err != nil {
			cancel()
			return s.nodes.judge(call.address, err, true)
		}
		s.call = call
		for _, request := range requests() {
			call.send(request)
		}
	}
	address, err := s.call.address, s.call.RecvMsg(answer)
	if err != nil {
		s.cancel()
	} else {
		s.failures = 0
	}
	if err == io.EOF {
		return ended
	}
	return s.nodes.judge(address, err, false)
}

// recover waits until the call may be opened again, or returns the failure.
func (s *stream) recover(failed *failure) error {
	if s.failures++; s.failures == 1 {
		s.deadline = time.Now().Add(s.nodes.options.Timeout)
	}
	if failed.isRejection() || !s.nodes.pause(s.ctx, s.failures, s.deadline) {
		s.failures = 0
		return failed.asError(false, s.ctx.Err())
	}
	return nil
}

func (s *stream) cancel() {
	if s.call != nil {
		s.call.cancel()
		s.call = nil
	}
}
