package client

// This file chooses a node for each call, and repeats the call.

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"strconv"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/types/known/emptypb"

	"watertable/internal/link"
	v1 "watertable/v1"
)

const (
	nodesHeader    = "watertable-nodes"
	healthCheck    = "/grpc.health.v1.Health/Check"
	attemptMax     = 5 * time.Second
	routesLifetime = 10 * time.Second
	// How long a leader has to show that it can be reached from here, and how long it is avoided otherwise.
	probeMax = time.Second
	avoided  = 30 * time.Second
)

type routes struct {
	expires time.Time
	table   *v1.TableDescription
}

type nodes struct {
	options   Options
	addresses *addresses
	binding   *link.Binding

	mutex        sync.Mutex
	connections  map[string]*grpc.ClientConn
	routes       map[string]routes
	reached      map[string]bool
	avoidedUntil map[string]time.Time
	hasConnected bool
	isClosed     bool
	// closing is closed with the client. Loops of Process hold the connections until they have stopped.
	closing chan struct{}
	holders int
}

// target names the table and the key whose leader should get a call.
type target struct {
	table string
	key   *v1.Item
}

func (n *nodes) locked(change func()) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	change()
}

// close does not wait for holders, because one of their handlers may call it.
func (n *nodes) close() {
	n.locked(func() {
		if !n.isClosed {
			close(n.closing)
		}
		n.isClosed = true
		n.disconnectIfClosed()
	})
}

// hold keeps the connections open until release is called.
func (n *nodes) hold() (release func()) {
	n.locked(func() { n.holders++ })
	return func() {
		n.locked(func() {
			n.holders--
			n.disconnectIfClosed()
		})
	}
}

// disconnectIfClosed needs the mutex.
func (n *nodes) disconnectIfClosed() {
	if n.isClosed && n.holders == 0 {
		for _, connection := range n.connections {
			connection.Close()
		}
	}
}

// choose returns the address of the node in use.
func (n *nodes) choose(ctx context.Context) string {
	// Any cluster may listen at an address that the former cluster has named.
	onlySeeds := n.binding.HasLeft()
	if address := n.addresses.inUse(); address != "" && (!onlySeeds || contains(n.addresses.seeds, address)) {
		return address
	}
	address := n.addresses.rotate(onlySeeds)
	// A write to an address that is out of reach would time out, and so become unknown.
	if !contains(n.addresses.seeds, address) && n.attempt(ctx, address, healthCheck, &emptypb.Empty{}, &emptypb.Empty{}, probeMax) != nil {
		address = n.addresses.rotate(true)
	}
	n.addresses.use(address)
	return address
}

// withDiscovery has a call ask for the cluster's nodes, if that is due.
func (n *nodes) withDiscovery(ctx context.Context) context.Context {
	if !n.addresses.isDiscoveryDue() {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, nodesHeader, "?")
}

func (n *nodes) connection(address string) (connection *grpc.ClientConn, err error) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	if n.isClosed && n.holders == 0 {
		return nil, errClosed
	}
	if connection = n.connections[address]; connection == nil {
		if connection, err = link.Dial(address, n.options.AccessKey, n.options.TLS, n.binding); err == nil {
			n.connections[address] = connection
		}
	}
	return connection, err
}

// judge takes note of the result of an attempt, and returns what is wrong with it.
func (n *nodes) judge(address string, err error, isUnsent bool) (failed *failure) {
	if err != nil {
		failed = failureOf(err, isUnsent)
	}
	n.mutex.Lock()
	defer n.mutex.Unlock()
	n.hasConnected = n.hasConnected || err == nil || !isUnsent
	if failed == nil {
		n.reached[address] = true
	} else if !failed.isRejection() && !failed.isBusy() {
		delete(n.reached, address)
		n.addresses.leave(address)
	}
	return failed
}

// pause waits before the next attempt. It returns false if there is to be none.
func (n *nodes) pause(ctx context.Context, attempt int, deadline time.Time) bool {
	findsNobody, duration := false, pauseBefore(attempt)
	n.locked(func() { findsNobody = !n.hasConnected && attempt >= len(n.addresses.seeds)+5 })
	if findsNobody || time.Until(deadline) <= duration {
		return false
	}
	select {
	case <-ctx.Done():
		return false
	case <-time.After(duration):
		return true
	}
}

// repeat runs a step for as long as it asks for that. It returns the last error.
func (n *nodes) repeat(ctx context.Context, step func() (again bool, err error)) error {
	deadline := time.Now().Add(n.options.Timeout)
	for attempt := 1; ; attempt++ {
		if again, err := step(); !again || !n.pause(ctx, attempt, deadline) {
			return err
		}
	}
}

func (n *nodes) attempt(ctx context.Context, address, path string, request, response any, limit time.Duration) *failure {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var other peer.Peer // it is set once the call has a connection
	var header metadata.MD
	connection, err := n.connection(address)
	if err == nil {
		err = connection.Invoke(n.withDiscovery(ctx), path, request, response, grpc.Peer(&other), grpc.Header(&header))
	}
	if err == nil {
		n.addresses.discover(header.Get(nodesHeader))
	}
	return n.judge(address, err, other.Addr == nil)
}

// leader is that of an item if it is known and answers, and otherwise the node in use.
func (n *nodes) leader(ctx context.Context, of *target) string {
	describe := func(address string) *v1.TableDescription {
		answer := &v1.DescribeTableResponse{}
		n.attempt(ctx, address, "/watertable.v1.Tables/DescribeTable", &v1.DescribeTableRequest{TableName: of.table}, answer, probeMax)
		return answer.Table
	}
	var known routes
	var isOld, isReached, isProbed bool
	now := time.Now()
	n.locked(func() {
		if known, isOld = n.routes[of.table], n.routes[of.table].expires.Before(now); isOld {
			known.expires = now.Add(routesLifetime)
			n.routes[of.table] = known
		}
	})
	if isOld {
		known.table = describe(n.choose(ctx))
		n.locked(func() { n.routes[of.table] = known })
	}
	if n.binding.HasLeft() {
		return n.choose(ctx)
	}
	leader := leaderOf(known.table, of.key)
	n.locked(func() {
		isReached = n.reached[leader]
		if isProbed = leader != "" && !isReached && n.avoidedUntil[leader].Before(now); isProbed {
			n.avoidedUntil[leader] = now.Add(avoided)
		}
	})
	if isProbed && describe(leader) != nil {
		n.locked(func() { delete(n.avoidedUntil, leader) })
		return leader
	}
	if isReached {
		return leader
	}
	return n.choose(ctx)
}

func newKey() string {
	key := make([]byte, 16)
	if _, err := rand.Read(key); err != nil {
		panic(err) // the operating system has no randomness
	}
	return hex.EncodeToString(key)
}

// call makes a call. The target may be nil.
func (n *nodes) call(ctx context.Context, method string, request, response any, how intent, to *target) error {
	limit, deadline := n.options.Timeout, time.Now().Add(n.options.Timeout)
	// A write that is cut short would become unknown.
	if how != write && attemptMax < limit {
		limit = attemptMax
	}
	// A search that is cut short starts over. The other half of the time is left for another node.
	if how == longRead && limit < n.options.Timeout/2 {
		limit = n.options.Timeout / 2
	}
	if how == writeOnce {
		ctx = withTraceHeader(ctx)
	}
	key, isInDoubt := "", false
	for attempt := 1; ; attempt++ {
		address, own := n.choose(ctx), ctx
		if to != nil && attempt == 1 {
			address = n.leader(ctx, to)
		}
		if how == writeOnce {
			if key == "" {
				key = newKey()
			}
			own = metadata.AppendToOutgoingContext(ctx, "idempotency-key", key, "attempt", strconv.Itoa(attempt))
		}
		failed := n.attempt(own, address, "/watertable.v1."+method, request, response, limit)
		if failed == nil {
			return nil
		}
		isInDoubt = isInDoubt || (how == write || how == writeOnce) && failed.mayHaveHappened()
		if to != nil && !failed.isRejection() && !failed.isBusy() {
			n.locked(func() { delete(n.routes, to.table) })
		}
		isConflict := failed.isBusy() && failed.isRejection() && !isInDoubt
		if isConflict {
			key = "" // the leader remembers a conflict as the response to this key
		}
		if !(isConflict || failed.isRepeated(how)) || !n.pause(ctx, attempt, deadline) {
			return failed.asError(isInDoubt, ctx.Err())
		}
	}
}
