package undb

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/proto"

	"undb.io/sdk-go/internal/pb"
)

// controlTimeout bounds one call to an access server, which may have to ask Kubernetes.
const controlTimeout = 3 * time.Second

// discovery says which cluster this is, and which routers serve the client.
type discovery struct {
	clusterID   string
	incarnation uint32
	routers     []string
}

// invoke makes a unary call to an access server or router.
func (c *Client) invoke(ctx context.Context, address, method, token string, request, response proto.Message, options ...grpc.CallOption) error {
	conn, err := c.controlConn(address)
	if err != nil {
		return err
	}
	if err := conn.Invoke(withBearer(ctx, token), method, request, response, options...); err != nil {
		return fromStatus(address, err)
	}
	return nil
}

func (c *Client) controlConn(address string) (*grpc.ClientConn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ctx.Err() != nil {
		return nil, ErrClosed
	}
	if c.control[address] == nil {
		conn, err := c.config.dial(address)
		if err != nil {
			return nil, err
		}
		c.control[address] = conn
	}
	return c.control[address], nil
}

func (c *Client) closeControl(unwanted func(address string) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for address, conn := range c.control {
		if unwanted(address) {
			_ = conn.Close()
			delete(c.control, address)
		}
	}
}

// discover asks all access servers at once, and returns the first answer.
func (c *Client) discover(ctx context.Context) (*pb.DiscoverResponse, error) {
	token, err := c.config.token()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, controlTimeout)
	defer cancel()
	type answer struct {
		found *pb.DiscoverResponse
		err   error
	}
	answers := make(chan answer, len(c.config.Endpoints))
	var hasConnected atomic.Bool
	for _, endpoint := range c.config.Endpoints {
		go func() {
			found, server := &pb.DiscoverResponse{}, &peer.Peer{}
			err := c.invoke(ctx, endpoint, "/undb.v1.Access/Discover", token, &pb.DiscoverRequest{}, found, grpc.Peer(server))
			if server.Addr != nil {
				hasConnected.Store(true)
			}
			if err == nil && found.GetError() != nil {
				err = fromWire(found.GetError())
			} else if err == nil && len(found.GetRouters()) == 0 {
				err = unavailable("%s knows no router yet", endpoint)
			}
			answers <- answer{found, err}
		}()
	}
	var last answer
	for range c.config.Endpoints {
		if last = <-answers; !isRetryable(last.err) {
			break
		}
	}
	if failed := (*Error)(nil); errors.As(last.err, &failed) {
		failed.isUnreachable = !hasConnected.Load()
	}
	return last.found, last.err
}

// rediscover asks for the routers again, at most once a second. It ignores another cluster at the same address.
func (c *Client) rediscover() *flight {
	return c.rediscovering.start(time.Second, func() error {
		found, err := c.discover(c.ctx)
		known := c.discovery.Load()
		if err == nil && found.GetClusterId() == known.clusterID && found.GetIncarnation() >= known.incarnation {
			c.useRouters(found.GetIncarnation(), found.GetRouters())
		}
		return err
	})
}

// useRouters closes the connections to other routers, where they would count against the tenant's limit.
func (c *Client) useRouters(incarnation uint32, routers []string) {
	if len(routers) == 0 {
		return
	}
	routers = slices.Clone(routers)
	rand.Shuffle(len(routers), func(i, j int) { routers[i], routers[j] = routers[j], routers[i] })
	routers = routers[:min(len(routers), 3)]
	c.discovery.Store(&discovery{c.ClusterID(), incarnation, routers})
	c.closeControl(func(address string) bool {
		return !slices.Contains(routers, address) && !slices.Contains(c.config.Endpoints, address)
	})
}
