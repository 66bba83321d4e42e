package undb

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"

	"undb.io/sdk-go/internal/pb"
)

const (
	// Larger requests use a second connection, so that they do not delay small ones.
	smallBytesMax = 128 << 10
	// The most large requests that run at a time on one store.
	largeRequestsMax = 4
	// A failed connection is tried again after this time.
	reconnectPause = 100 * time.Millisecond
)

// A ping would wait behind a large request, so that connection sends hardly any. Timeout also limits how long TCP waits for an
// acknowledgement.
var largeKeepalive = keepalive.ClientParameters{Time: time.Hour, Timeout: 5 * time.Second}

// failure says why an attempt has no result.
type failure struct {
	// refusal is the store's error. It is nil if the store did not answer.
	refusal *pb.Error
	reason  string
	// sent is set if an unanswered request may have reached the store.
	sent     bool
	timedOut bool
	// isSlow is set if the store that timed out is alive but overloaded, so that no other replica would do better.
	isSlow bool
	// isThrottled is set if the store's window delays the next attempt.
	isThrottled bool
	// isFinal is set if the call has too little time left for another attempt.
	isFinal bool
}

func (f *failure) String() string {
	if f == nil {
		return "none was made"
	}
	if f.refusal != nil {
		return f.refusal.GetCode().String() + ": " + f.refusal.GetMessage()
	}
	return f.reason
}

// session has the connections to one store at one address.
type session struct {
	client       *Client
	address      string
	ctx          context.Context
	close        context.CancelFunc
	small, large lane
	largeTurns   chan struct{}
	window       writeWindow
	breaker      circuitBreaker
}

// lane is a connection that is opened when it is needed.
type lane struct {
	open       atomic.Pointer[connection]
	connecting singleFlight
}

func newSession(client *Client, address string) *session {
	s := &session{client: client, address: address, largeTurns: make(chan struct{}, largeRequestsMax)}
	s.ctx, s.close = context.WithCancel(client.ctx)
	return s
}

// write makes one attempt of a small write, once it has a place in the window. The wait does not count towards timeout.
func (s *session) write(ctx context.Context, request *pb.KvRequest, shown *ticket, bytes int, started, now, deadline time.Time, timeout time.Duration) (*pb.KvResponse, *failure) {
	// A write that is sent with less time than this would probably end as ambiguous.
	needed := min(timeout, deadline.Sub(started)/2)
	ok, hasWaited := s.window.acquire(ctx, s.ctx.Done(), started, deadline.Add(-needed))
	if !ok {
		return nil, &failure{reason: "too many writes are waiting for " + s.address, isFinal: ctx.Err() == nil && s.ctx.Err() == nil}
	}
	if hasWaited {
		// Otherwise the calls that waited for a failed store would time out there, one window after the other.
		if s.breaker.isOpen() {
			failed := &failure{reason: s.address + " does not answer"}
			s.window.release(failed)
			return nil, failed
		}
		now = time.Now()
	}
	response, failed := s.call(ctx, request, shown, bytes, now, deadline, timeout)
	isOverloaded := failed != nil && failed.refusal.GetStoreIsOverloaded()
	if isOverloaded {
		s.window.pauseAfterRefusal(ctx, deadline)
	}
	if s.window.release(failed) && isOverloaded {
		failed.isThrottled = true
	}
	return response, failed
}

// call makes one attempt, which ends after timeout without progress, or at the deadline.
func (s *session) call(ctx context.Context, request *pb.KvRequest, shown *ticket, bytes int, now, deadline time.Time, timeout time.Duration) (*pb.KvResponse, *failure) {
	lane := &s.small
	if bytes > smallBytesMax {
		lane = &s.large
		if !s.awaitTurn(ctx, deadline) {
			return nil, &failure{reason: "too many large requests are waiting for " + s.address}
		}
		defer func() { <-s.largeTurns }()
		now = time.Now()
	}
	conn := lane.open.Load()
	if conn == nil || conn.hasEnded.Load() {
		opening := lane.connecting.start(reconnectPause, func() error { return s.connect(lane, shown) })
		if err := opening.wait(ctx, earlier(deadline, now.Add(timeout)), s.address); err != nil {
			return nil, s.connectionFailure(ctx, err, shown)
		}
		conn, now = lane.open.Load(), time.Now()
	}
	response, failed := conn.call(ctx, request, shown, waiter{sent: now, deadline: deadline, timeout: timeout, bytes: bytes})
	if failed != nil && failed.timedOut {
		// No ping would find out that this connection is dead.
		if lane == &s.large {
			conn.endIfUnused()
		}
		failed.isSlow = s.window.isStoreBusy()
	}
	if failed == nil || failed.refusal != nil || failed.isSlow {
		s.breaker.success()
	} else if ctx.Err() == nil && time.Now().Before(deadline) {
		s.breaker.failure()
	}
	return response, failed
}

// awaitTurn gives up after half of the remaining time, because a request that is sent later would probably time out.
func (s *session) awaitTurn(ctx context.Context, deadline time.Time) bool {
	ctx, cancel := context.WithTimeout(ctx, time.Until(deadline)/2)
	defer cancel()
	select {
	case s.largeTurns <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

func (s *session) connectionFailure(ctx context.Context, err error, shown *ticket) *failure {
	if errors.Is(err, ErrUnauthenticated) && shown != nil {
		return &failure{refusal: &pb.Error{Code: pb.ErrorCode_UNAUTHENTICATED, Message: err.Error(), LogInAgain: true}}
	}
	if ctx.Err() == nil {
		s.breaker.failure()
	}
	return &failure{reason: err.Error()}
}

func (s *session) connect(lane *lane, shown *ticket) error {
	// Another call may have connected since this one looked.
	if conn := lane.open.Load(); conn != nil && !conn.hasEnded.Load() {
		return nil
	}
	token, err := s.client.bearer(shown)
	if err != nil {
		return err
	}
	config := &s.client.config
	transfers := &progress{probe: func() error { return config.probe(s.ctx, s.address) }}
	options := []grpc.DialOption{grpc.WithTransportCredentials(countingTransport{config.transport(), &transfers.bytes})}
	if lane == &s.large {
		options = append(options, grpc.WithKeepaliveParams(largeKeepalive))
	}
	stream, cancel, err := config.openStream(s.ctx, s.address, "/undb.v1.Kv/Session", token, nil, options...)
	if err != nil {
		return err
	}
	lane.open.Store(newConnection(stream, cancel, transfers, &s.client.clock))
	return nil
}

func earlier(a, b time.Time) time.Time {
	if a.Before(b) {
		return a
	}
	return b
}
