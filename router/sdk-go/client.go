package undb

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"undb.io/sdk-go/internal/pb"
)

// Client is a connection to a cluster. It is safe for concurrent use.
type Client struct {
	config Config
	// isOtherSite is set in the client for an entry of Config.Sites. Such a client does not wait for a cluster that refuses
	// connections, because calls may be waiting for the outcome. Its owner tries again later.
	isOtherSite bool
	// ctx ends when the client is closed, and stops all of its goroutines.
	ctx   context.Context
	close context.CancelFunc

	discovery     atomic.Pointer[discovery]
	rediscovering singleFlight
	// login is nil unless the client is a user.
	login         *login
	clock         clusterClock
	budget        retryBudget
	sites         []*otherSite
	tablesChanged chan struct{}
	changeCalls   changeCalls

	mu       sync.RWMutex
	tables   map[string]*liveRoute
	sessions map[uint64]*session
	// control has the connections to access servers and routers, by address.
	control map[string]*grpc.ClientConn
}

// Connect finds the cluster. The context bounds only this call, not the life of the client.
func Connect(ctx context.Context, config Config) (*Client, error) {
	return connect(ctx, config, false)
}

func connect(ctx context.Context, config Config, isOtherSite bool) (*Client, error) {
	if err := config.check(); err != nil {
		return nil, err
	}
	if config.Timeout == 0 {
		config.Timeout = defaultTimeout
	}
	config.Endpoints = slices.Clone(config.Endpoints)
	c := &Client{
		config:        config,
		isOtherSite:   isOtherSite,
		tablesChanged: make(chan struct{}, 1),
		tables:        map[string]*liveRoute{},
		sessions:      map[uint64]*session{},
		control:       map[string]*grpc.ClientConn{},
	}
	c.ctx, c.close = context.WithCancel(context.Background())
	for _, site := range config.Sites {
		site.Timeout, site.Sites = config.Timeout, nil
		c.sites = append(c.sites, &otherSite{config: site})
	}
	var found *pb.DiscoverResponse
	ports := portCheck{&config, portProbesMax}
	err := c.untilAvailable(ctx, func(ctx context.Context) (err error) {
		if found, err = c.discover(ctx); isRetryable(err) && !isOtherSite {
			return cmp.Or(ports.run(ctx), err)
		}
		return err
	})
	if err != nil {
		_ = c.Close()
		return nil, err
	}
	c.discovery.Store(&discovery{found.GetClusterId(), found.GetIncarnation(), found.GetRouters()})
	if token, _ := config.token(); isUser(token, found) {
		c.login = &login{client: c}
		go c.login.keepFresh()
	}
	go c.subscribe()
	return c, nil
}

// Close closes all connections. Calls that are running fail, and writes among them may still be applied.
func (c *Client) Close() error {
	c.close()
	c.closeControl(func(string) bool { return true })
	return nil
}

// ClusterID returns the id of the cluster.
func (c *Client) ClusterID() string { return c.discovery.Load().clusterID }

// Table opens a table. Keep the result: it follows the table's route, and is safe for concurrent use.
func (c *Client) Table(ctx context.Context, name string) (*Table, error) {
	if name == "" {
		return nil, invalid("the table name must not be empty")
	}
	live := c.openTable(name)
	if live != nil && !live.gone.Load() && c.ctx.Err() == nil {
		return &Table{live: live}, nil
	}
	if live == nil {
		live = &liveRoute{client: c, name: name}
	}
	if err := c.untilAvailable(ctx, live.resolve); err != nil {
		return nil, err
	}
	if live.gone.Load() || live.route.Load() == nil {
		return nil, tableNotFound(name)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	// Concurrent calls share the first route.
	if c.tables[name] == nil {
		c.tables[name] = live
	}
	c.notifyTablesChanged()
	return &Table{live: c.tables[name]}, nil
}

func (c *Client) openTable(name string) *liveRoute {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.tables[name]
}

func (c *Client) notifyTablesChanged() {
	select {
	case c.tablesChanged <- struct{}{}:
	default:
	}
}

// deadline returns when a call that begins now must end.
func (c *Client) deadline(ctx context.Context, now time.Time) time.Time {
	if deadline, ok := ctx.Deadline(); ok {
		return deadline
	}
	return now.Add(c.config.Timeout)
}

// untilAvailable repeats a call to the control plane until it succeeds, fails for good, or runs out of time.
func (c *Client) untilAvailable(ctx context.Context, attempt func(context.Context) error) error {
	ctx, cancel := context.WithDeadline(ctx, c.deadline(ctx, time.Now()))
	defer cancel()
	var last error
	for round := 4; ; round++ {
		err := attempt(ctx)
		if c.ctx.Err() != nil {
			return ErrClosed
		}
		if !isRetryable(err) {
			return err
		}
		if c.isOtherSite && c.refusesConnections(ctx, err) {
			return err
		}
		if last == nil || ctx.Err() == nil {
			last = err
		}
		if !sleep(ctx, backoff(round)) {
			return expired(ctx.Err(), last.Error())
		}
	}
}

// refusesConnections reports whether a call to the control plane has failed because no endpoint accepts connections.
func (c *Client) refusesConnections(ctx context.Context, err error) bool {
	if c.discovery.Load() != nil {
		// The error is from a router, which may only have moved.
		err = c.rediscover().wait(ctx, c.deadline(ctx, time.Now()), "the access service")
	}
	return isUnreachable(err)
}

// session returns the connections to a store, and replaces them if its address has changed.
func (c *Client) session(store uint64, address string) *session {
	if known := c.knownSession(store); known != nil && known.address == address {
		return known
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	known := c.sessions[store]
	if known != nil && known.address == address {
		return known
	}
	if known != nil {
		known.close()
	}
	c.sessions[store] = newSession(c, address)
	return c.sessions[store]
}

func (c *Client) knownSession(store uint64) *session {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.sessions[store]
}

// avoids reports whether a store has stopped answering.
func (c *Client) avoids(store uint64) bool {
	known := c.knownSession(store)
	return known != nil && known.breaker.isOpen()
}

// sleep reports false if the context ended first.
func sleep(ctx context.Context, duration time.Duration) bool {
	timer := time.NewTimer(duration)
	defer timer.Stop()
	select {
	case <-timer.C:
		return ctx.Err() == nil
	case <-ctx.Done():
		return false
	}
}
