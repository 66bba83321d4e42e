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
	// A silent endpoint delays the next attempt by this time.
	portProbeTimeout = time.Second
	portProbesMax    = 5
	// This is the connection preface and an empty SETTINGS frame.
	http2Greeting = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x00\x04\x00\x00\x00\x00\x00"
	// It offers the versions 5.0 to 5.4.
	boltGreeting = "\x60\x60\xb0\x17\x00\x04\x04\x05\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00"
)

// A portCheck looks for a wrong port between the attempts to connect.
type portCheck struct {
	config     *Config
	probesLeft int
}

// run returns an error if every endpoint speaks another protocol, so that no retry can help.
// It probes again only if the last probe timed out, as it can on a busy machine.
func (p *portCheck) run(ctx context.Context) error {
	if p.probesLeft == 0 {
		return nil
	}
	probesLeft := p.probesLeft - 1
	p.probesLeft = 0
	var mistakes []string
	for _, endpoint := range p.config.Endpoints {
		probe, cancel := context.WithTimeout(ctx, portProbeTimeout)
		protocol := p.config.otherProtocol(probe, endpoint)
		deadline, _ := probe.Deadline()
		cancel()
		if protocol == "" {
			if time.Until(deadline) <= 0 {
				p.probesLeft = probesLeft
			}
			return nil
		}
		mistakes = append(mistakes, endpoint+" is a port for "+protocol+" clients")
	}
	return newError(pb.ErrorCode_NOT_SUPPORTED, "%s; this client needs an access address, which `undb dev` prints as `api` (port 7380 by default)",
		strings.Join(mistakes, ", and "))
}

// otherProtocol returns "Redis", "HTTP" or "Bolt" if a server speaks that protocol, and does not speak HTTP/2.
func (c *Config) otherProtocol(ctx context.Context, address string) string {
	reply := c.replyTo(ctx, address, http2Greeting)
	// Bolt and HTTP/1 servers hang up on that greeting. Both answer this one, HTTP with an error.
	if reply == "" {
		reply = c.replyTo(ctx, address, boltGreeting)
	}
	switch {
	case reply == "HTTP":
		return "HTTP"
	case strings.HasPrefix(reply, "-"):
		return "Redis"
	case strings.HasPrefix(reply, "\x00\x00") && strings.HasSuffix(reply, "\x05"):
		return "Bolt"
	default:
		return ""
	}
}

// replyTo returns the first four bytes of the reply, or none after a failure. The greetings contain no secret.
func (c *Config) replyTo(ctx context.Context, address, greeting string) string {
	conn, err := c.dialProbe(ctx, address)
	if err != nil {
		return ""
	}
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	_, _ = io.WriteString(conn, greeting)
	reply := make([]byte, 4)
	if _, err := io.ReadFull(conn, reply); err != nil {
		return ""
	}
	return string(reply)
}

func (c *Config) dialProbe(ctx context.Context, address string) (net.Conn, error) {
	if config, err := c.tlsConfig(); err == nil && config != nil {
		config.NextProtos = []string{"h2", "http/1.1"}
		if conn, err := (&tls.Dialer{Config: config}).DialContext(ctx, "tcp", address); err == nil {
			return conn, nil
		}
	}
	// The Redis port can be without TLS in a cluster that has it.
	return (&net.Dialer{}).DialContext(ctx, "tcp", address)
}
