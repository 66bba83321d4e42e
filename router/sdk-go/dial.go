package undb

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"
	"os"
	"slices"
	"time"

	"google.golang.org/grpc"
	grpcbackoff "google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"undb.io/sdk-go/internal/pb"
)

const (
	messageBytesMax = 64 << 20
	scratchBytesMax = 256 << 10
	connectTimeout  = 2 * time.Second
)

var bidirectional = &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}

// tlsConfig returns nil if the client does not use TLS.
func (c *Config) tlsConfig() (*tls.Config, error) {
	config := c.TLS.Clone()
	if c.CAFile == "" {
		return config, nil
	}
	if config == nil {
		config = &tls.Config{MinVersion: tls.VersionTLS12}
	}
	pem, err := os.ReadFile(c.CAFile)
	if err != nil {
		return nil, invalid("cannot read Config.CAFile: %v", err)
	}
	if config.RootCAs = x509.NewCertPool(); !config.RootCAs.AppendCertsFromPEM(pem) {
		return nil, invalid("%s contains no certificate in PEM format", c.CAFile)
	}
	return config, nil
}

// reloadingTLS reads the CA for each handshake, so that it can rotate.
type reloadingTLS struct {
	credentials.TransportCredentials
	config *Config
}

func (r reloadingTLS) ClientHandshake(ctx context.Context, authority string, conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	config, err := r.config.tlsConfig()
	if err != nil {
		return nil, nil, err
	}
	return credentials.NewTLS(config).ClientHandshake(ctx, authority, conn)
}

func (r reloadingTLS) Clone() credentials.TransportCredentials { return r }

func (c *Config) transport() credentials.TransportCredentials {
	if c.TLS != nil || c.CAFile != "" {
		return reloadingTLS{credentials.NewTLS(nil), c}
	}
	return insecure.NewCredentials()
}

// dial returns a connection that is established by its first call. The options override the defaults.
func (c *Config) dial(address string, options ...grpc.DialOption) (*grpc.ClientConn, error) {
	reconnect := grpcbackoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 2, Jitter: 0.2, MaxDelay: time.Second}
	conn, err := grpc.NewClient("passthrough:///"+address, append([]grpc.DialOption{
		grpc.WithTransportCredentials(c.transport()),
		grpc.WithNoProxy(),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: reconnect, MinConnectTimeout: connectTimeout}),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 2 * time.Second}),
		grpc.WithStaticStreamWindowSize(4 << 20),
		grpc.WithStaticConnWindowSize(16 << 20),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(messageBytesMax)),
	}, options...)...)
	if err != nil {
		return nil, unavailable("%s: %v", address, err)
	}
	return conn, nil
}

func withBearer(ctx context.Context, token string) context.Context {
	if token == "" {
		return metadata.NewOutgoingContext(ctx, nil)
	}
	return metadata.NewOutgoingContext(ctx, metadata.Pairs("authorization", "Bearer "+token))
}

// openStream opens a stream on a connection of its own, sends first unless it is nil, and returns once the server has accepted it.
// Cancelling ctx, or calling the returned function, closes both.
func (c *Config) openStream(ctx context.Context, address, method, token string, first proto.Message, options ...grpc.DialOption) (grpc.ClientStream, context.CancelFunc, error) {
	conn, err := c.dial(address, options...)
	if err != nil {
		return nil, nil, err
	}
	ctx, cancel := context.WithCancel(withBearer(ctx, token))
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	timeout := time.AfterFunc(connectTimeout, cancel)
	stream, err := conn.NewStream(ctx, bidirectional, method, grpc.ForceCodecV2(&codec{}))
	if err == nil {
		if first != nil {
			_ = stream.SendMsg(first)
		}
		// A refused call has no header, and its status comes with the first receive.
		if header, _ := stream.Header(); header == nil {
			err = stream.RecvMsg(&pb.Empty{})
		}
	}
	if !timeout.Stop() {
		return nil, nil, unavailable("%s does not answer", address)
	}
	if err != nil {
		cancel()
		return nil, nil, fromStatus(address, err)
	}
	return stream, cancel, nil
}

// encoded is a protobuf message in its wire format.
type encoded []byte

// codec is the protobuf codec of one stream. It also sends encoded messages.
type codec struct {
	// scratch joins the frames of a received message, which halves the garbage of a read.
	scratch []byte
}

func (*codec) Name() string { return "proto" }

func (*codec) Marshal(v any) (mem.BufferSlice, error) {
	if message, ok := v.(encoded); ok {
		return mem.BufferSlice{mem.SliceBuffer(message)}, nil
	}
	message, err := proto.Marshal(v.(proto.Message))
	return mem.BufferSlice{mem.SliceBuffer(message)}, err
}

func (c *codec) Unmarshal(frames mem.BufferSlice, v any) error {
	if len(frames) == 1 {
		return unmarshal(frames[0].ReadOnlyData(), v)
	}
	joined := slices.Grow(c.scratch[:0], frames.Len())[:frames.Len()]
	if frames.CopyTo(joined); cap(joined) <= scratchBytesMax {
		c.scratch = joined
	}
	return unmarshal(joined, v)
}

// unmarshal keeps no reference to data.
func unmarshal(data []byte, v any) error {
	if responses, ok := v.(*pb.KvResponses); ok {
		return responses.UnmarshalVT(data)
	}
	return proto.Unmarshal(data, v.(proto.Message))
}
