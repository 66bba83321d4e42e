package undb

import (
	"context"
	"net"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
)

const (
	// Fewer bytes can be pings and window updates, which are no part of a response.
	progressBytesMin = 256
	// A larger request can spend its whole timeout on a slow line.
	uploadBytesMin = 16 << 10
	// A store closes a connection that is silent for ten seconds, if its ping then waits too long behind a response.
	heartbeatInterval = 3 * time.Second
	probeInterval     = 250 * time.Millisecond
)

// progress tells a slow connection from a dead one (docs/reference/protocol.md).
//
// A response shows its progress as bytes that arrive. A request does not, because any buffer on its way hides how far it is.
// The client therefore asks on a new connection whether the store is alive, and leaves a broken path to the TCP timeout.
type progress struct {
	// bytes counts what the socket has received, and messages what gRPC has delivered.
	bytes, messages atomic.Int64
	probe           func() error
	probing         singleFlight
	// aliveAt is the monotonic time at which the last probe succeeded.
	aliveAt atomic.Int64

	// The connection's lock guards the remaining fields.
	seenBytes, seenMessages int64
	receivingAt, beatAt     time.Time
}

// observe notes whether a message has been arriving since the last call, without completing. It reports whether a heartbeat is due.
func (p *progress) observe(now time.Time) bool {
	bytes, messages := p.bytes.Load(), p.messages.Load()
	isReceiving := messages == p.seenMessages && bytes-p.seenBytes >= progressBytesMin
	p.seenBytes, p.seenMessages = bytes, messages
	if !isReceiving {
		return false
	}
	if p.receivingAt = now; now.Sub(p.beatAt) < heartbeatInterval {
		return false
	}
	p.beatAt = now
	return true
}

// hasStalled reports whether a request has been without progress for its timeout. It starts a probe if the request needs one.
func (p *progress) hasStalled(w waiter, now time.Time) bool {
	silence := min(now.Sub(w.sent), now.Sub(p.receivingAt))
	if w.bytes > uploadBytesMin {
		silence = min(silence, now.Sub(processStart)-time.Duration(p.aliveAt.Load()))
		if silence > w.timeout/3 {
			p.probing.start(probeInterval, p.runProbe)
		}
	}
	return silence >= w.timeout
}

func (p *progress) runProbe() error {
	err := p.probe()
	if err == nil {
		p.aliveAt.Store(int64(monotonic()))
	}
	return err
}

// probe succeeds if a process completes the HTTP/2 handshake. The kernel accepts connections even for a process that is frozen.
func (c *Config) probe(ctx context.Context, address string) error {
	conn, err := c.dial(address)
	if err != nil {
		return err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	conn.Connect()
	for state := conn.GetState(); state != connectivity.Ready; state = conn.GetState() {
		if state == connectivity.TransientFailure || !conn.WaitForStateChange(ctx, state) {
			return unavailable("%s does not answer", address)
		}
	}
	return nil
}

// countingTransport counts the received bytes below TLS. A custom dialer could do that too, but would lose gRPC's TCP timeout.
type countingTransport struct {
	credentials.TransportCredentials
	received *atomic.Int64
}

func (t countingTransport) ClientHandshake(ctx context.Context, authority string, conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return t.TransportCredentials.ClientHandshake(ctx, authority, countingConn{conn, t.received})
}

func (t countingTransport) Clone() credentials.TransportCredentials { return t }

type countingConn struct {
	net.Conn
	received *atomic.Int64
}

func (c countingConn) Read(buffer []byte) (int, error) {
	n, err := c.Conn.Read(buffer)
	c.received.Add(int64(n))
	return n, err
}
