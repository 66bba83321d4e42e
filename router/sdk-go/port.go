package undb

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"strings"
	"time"

	"undb.io/sdk-go/internal/pb"
)

const (
	portProbeTimeout = 500 * time.Millisecond
	// This is the connection preface and an empty SETTINGS frame.
	http2Greeting = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x00\x04\x00\x00\x00\x00\x00"
)

// wrongPorts returns an error if every endpoint speaks another protocol, so that no retry can help.
func (c *Config) wrongPorts(ctx context.Context) error {
	var mistakes []string
	for _, endpoint := range c.Endpoints {
		protocol := c.otherProtocol(ctx, endpoint)
		if protocol == "" {
			return nil
		}
		mistakes = append(mistakes, endpoint+" is a port for "+protocol+" clients")
	}
	return newError(pb.ErrorCode_NOT_SUPPORTED, "%s; this client needs an access address, which `undb dev` prints as `api` (port 7380 by default)",
		strings.Join(mistakes, ", and "))
}

// otherProtocol returns "Redis" or "HTTP" if a server speaks that protocol, and does not speak HTTP/2.
func (c *Config) otherProtocol(ctx context.Context, address string) string {
	reply := c.replyTo(ctx, address, http2Greeting)
	// An HTTP/1 server can hang up on that greeting, but answers a bad request.
	if reply == "" {
		reply = c.replyTo(ctx, address, "PING\r\n\r\n")
	}
	switch {
	case strings.HasPrefix(reply, "HTTP/"):
		return "HTTP"
	case strings.HasPrefix(reply, "-"), reply == "+PONG":
		return "Redis"
	default:
		return ""
	}
}

// replyTo returns the first five bytes of the reply, or fewer after a failure.
func (c *Config) replyTo(ctx context.Context, address, greeting string) string {
	ctx, cancel := context.WithTimeout(ctx, portProbeTimeout)
	defer cancel()
	config, err := c.tlsConfig()
	if err != nil {
		return ""
	}
	dial := (&net.Dialer{}).DialContext
	if config != nil {
		config.NextProtos = []string{"h2", "http/1.1"}
		dial = (&tls.Dialer{Config: config}).DialContext
	}
	conn, err := dial(ctx, "tcp", address)
	if err != nil {
		return ""
	}
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	_, _ = io.WriteString(conn, greeting)
	reply, _ := io.ReadAll(io.LimitReader(conn, 5))
	return string(reply)
}
