package undb

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"undb.io/sdk-go/internal/pb"
)

// Credit is returned in portions of at least this size, which is a small part of a stream's window.
const creditPortion = 64 << 10

// changeCalls has the calls of Changes.Read, which all watchers of a client share. There is one for each store.
type changeCalls struct {
	mu      sync.Mutex
	byStore map[uint64]*changeCall
}

// changeCall ends with its last stream. It never waits for a stream: the store sends a stream only as much as its window
// allows, and credit is returned only for responses that have left the stream's queue.
type changeCall struct {
	address string
	ctx     context.Context
	cancel  context.CancelFunc
	// stream is set, or stays nil after a failure, before opened is closed.
	opened  chan struct{}
	stream  grpc.ClientStream
	sending sync.Mutex
	// changeCalls.mu guards these fields.
	streams map[uint64]*changeStream
	lastID  uint64
}

// changeStream is the part of one watcher in a call.
type changeStream struct {
	calls    *changeCalls
	call     *changeCall
	id       uint64
	isClosed atomic.Bool
	// changeCalls.mu guards queue.
	queue   []*pb.ChangesResponse
	arrived chan struct{}
	// credit belongs to responses that were taken, and has not been returned yet.
	credit uint32
}

// isOpen reports whether another watcher needs no further call to a store.
func (c *changeCalls) isOpen(store uint64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	call := c.byStore[store]
	if call == nil || call.ctx.Err() != nil {
		return false
	}
	select {
	case <-call.opened:
		return call.stream != nil
	default:
		return false
	}
}

// openChangeStream returns nil after a failure. A lasting cause is reported when the watcher locates its shards again.
func (t *Table) openChangeStream(ctx context.Context, store uint64, address string) *changeStream {
	s := t.joinChangeCall(store, address)
	select {
	case <-s.call.opened:
		if s.call.stream != nil {
			return s
		}
	case <-ctx.Done():
	}
	s.leave()
	return nil
}

func (t *Table) joinChangeCall(store uint64, address string) *changeStream {
	calls := &t.live.client.changeCalls
	calls.mu.Lock()
	defer calls.mu.Unlock()
	call := calls.byStore[store]
	if call == nil || call.address != address || call.ctx.Err() != nil {
		call = &changeCall{address: address, opened: make(chan struct{}), streams: map[uint64]*changeStream{}}
		call.ctx, call.cancel = context.WithCancel(t.live.client.ctx)
		if calls.byStore == nil {
			calls.byStore = map[uint64]*changeCall{}
		}
		calls.byStore[store] = call
		go func() {
			defer call.cancel()
			call.stream = t.openChangeCall(call.ctx, address)
			close(call.opened)
			if call.stream != nil {
				calls.distribute(call)
			}
		}()
	}
	call.lastID++
	s := &changeStream{calls: calls, call: call, id: call.lastID, arrived: make(chan struct{}, 1)}
	call.streams[s.id] = s
	return s
}

// openChangeCall returns nil after a failure.
func (t *Table) openChangeCall(ctx context.Context, address string) grpc.ClientStream {
	client, name := t.live.client, t.Name()
	shown := client.login.held(name)
	token, err := client.bearer(shown)
	if err != nil {
		return nil
	}
	stream, _, err := client.config.openStream(ctx, address, "/undb.v1.Changes/Read", token, nil)
	if errors.Is(err, ErrUnauthenticated) {
		_, _ = client.login.ticket(ctx, time.Now().Add(controlTimeout), name, shown)
	}
	return stream
}

// distribute queues each response for its stream, until the call ends.
func (c *changeCalls) distribute(call *changeCall) {
	for {
		response := &pb.ChangesResponse{}
		if call.stream.RecvMsg(response) != nil {
			return
		}
		c.mu.Lock()
		if s := call.streams[response.GetStreamId()]; s != nil {
			s.queue = append(s.queue, response)
			select {
			case s.arrived <- struct{}{}:
			default:
			}
		}
		c.mu.Unlock()
	}
}

// send may be called from any goroutine. A failure ends the call, and receive reports it.
func (s *changeStream) send(request *pb.ChangesRequest) {
	s.call.sending.Lock()
	defer s.call.sending.Unlock()
	// A subscription that followed the closing request would never end.
	if !s.isClosed.Load() || request.GetClosesStream() {
		request.StreamId = s.id
		_ = s.call.stream.SendMsg(request)
	}
}

// receive returns nil when the call or the context has ended.
func (s *changeStream) receive(ctx context.Context) *pb.ChangesResponse {
	for hasEnded := false; ctx.Err() == nil; {
		if response := s.take(); response != nil {
			if s.credit += response.GetCredit(); s.credit >= creditPortion {
				s.send(&pb.ChangesRequest{ReturnedCredit: s.credit})
				s.credit = 0
			}
			return response
		}
		if hasEnded {
			break
		}
		select {
		case <-s.arrived:
		case <-s.call.ctx.Done():
			hasEnded = true
		case <-ctx.Done():
		}
	}
	return nil
}

func (s *changeStream) take() *pb.ChangesResponse {
	s.calls.mu.Lock()
	defer s.calls.mu.Unlock()
	if len(s.queue) == 0 {
		return nil
	}
	response := s.queue[0]
	s.queue[0], s.queue = nil, s.queue[1:]
	return response
}

// close ends the stream's subscriptions.
func (s *changeStream) close() {
	s.isClosed.Store(true)
	s.leave()
	s.send(&pb.ChangesRequest{ClosesStream: true})
}

func (s *changeStream) leave() {
	s.calls.mu.Lock()
	defer s.calls.mu.Unlock()
	s.queue = nil
	if delete(s.call.streams, s.id); len(s.call.streams) == 0 {
		s.call.cancel()
	}
}
