package undb

import (
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"undb.io/sdk-go/internal/pb"
	"undb.io/sdk-go/internal/route"
)

const (
	// A router sends digests every ten seconds.
	routerSilenceMax = 35 * time.Second
	// These are a router's limits for one subscription. Further tables are updated from the stores' errors.
	subscribedTablesMax      = 16384
	subscribedTicketBytesMax = 512 << 10
)

// subscribe receives route updates from one router after another, until the client is closed.
func (c *Client) subscribe() {
	for turn, failures := rand.IntN(64), 0; ; turn, failures = turn+1, failures+1 {
		asked, began := c.discovery.Load(), time.Now()
		c.listen(asked.routers[turn%len(asked.routers)])
		if time.Since(began) > routerSilenceMax {
			failures = 0
		}
		if !sleep(c.ctx, jittered(100*time.Millisecond, 5*time.Second, failures)) {
			return
		}
		if c.discovery.Load() == asked {
			<-c.rediscover().done
		}
	}
}

// listen returns when its subscription has ended.
func (c *Client) listen(router string) {
	shown := c.login.held("")
	// The subscription lasts as long as its ticket, so a new one is better.
	if renewed, err := c.login.ticket(c.ctx, time.Now().Add(controlTimeout), "", shown); err == nil {
		shown = renewed
	}
	token, err := c.bearer(shown)
	if err != nil {
		return
	}
	stream, cancel, err := c.config.openStream(c.ctx, router, "/undb.v1.Router/Subscribe", token, c.subscription(nil))
	if err != nil {
		return
	}
	defer cancel()
	outdated := make(chan []string)
	go func() {
		for {
			var tables []string
			select {
			case tables = <-outdated:
			case <-c.tablesChanged:
			case <-stream.Context().Done():
				return
			}
			// A failure ends the stream, and the receiver reports it.
			_ = stream.SendMsg(c.subscription(tables))
		}
	}()
	silence := time.AfterFunc(routerSilenceMax, cancel)
	defer silence.Stop()
	for {
		update := &pb.RouteUpdate{}
		if stream.RecvMsg(update) != nil {
			return
		}
		silence.Reset(routerSilenceMax)
		tables, continues := c.takeUpdate(update)
		if !continues {
			return
		}
		if len(tables) > 0 {
			select {
			case outdated <- tables:
			case <-stream.Context().Done():
			}
		}
	}
}

// subscription lists the open tables. An outdated table has no version, which asks for a snapshot.
func (c *Client) subscription(outdated []string) *pb.SubscribeRequest {
	request, ticketBytes := &pb.SubscribeRequest{ClusterId: c.ClusterID()}, 0
	c.mu.RLock()
	defer c.mu.RUnlock()
	for name, live := range c.tables {
		if live.gone.Load() || len(request.Tables) == subscribedTablesMax {
			continue
		}
		known := &pb.KnownTable{Table: name}
		if !slices.Contains(outdated, name) {
			known.Known = live.knownVersion()
		}
		if held := c.login.held(name); held != nil && ticketBytes+len(held.signed) <= subscribedTicketBytesMax {
			known.Ticket, ticketBytes = held.signed, ticketBytes+len(held.signed)
		}
		request.Tables = append(request.Tables, known)
	}
	return request
}

// takeUpdate returns the tables that need a snapshot, and whether the subscription continues.
func (c *Client) takeUpdate(update *pb.RouteUpdate) (outdated []string, continues bool) {
	switch sent := update.GetUpdate().(type) {
	case *pb.RouteUpdate_Snapshot:
		if live := c.openTable(sent.Snapshot.GetName()); live != nil {
			// A refused snapshot is requested again after the next digest.
			_ = live.takeSnapshot(sent.Snapshot)
		}
	case *pb.RouteUpdate_Delta:
		if live := c.openTable(sent.Delta.GetName()); live != nil {
			err := live.update(func(known *route.Route) (*route.Route, error) { return known.WithDelta(sent.Delta) })
			if err != nil && !errors.Is(err, route.ErrOlder) {
				outdated = append(outdated, live.name)
			}
		}
	case *pb.RouteUpdate_Digests:
		for _, digest := range sent.Digests.GetDigests() {
			if live := c.openTable(digest.GetTable()); live != nil {
				known := live.route.Load()
				if order := route.VersionOf(digest.GetVersion()).Compare(known.Version); order > 0 || (order == 0 && digest.GetDigest() != known.Digest) {
					outdated = append(outdated, live.name)
				}
			}
		}
	case *pb.RouteUpdate_Goaway:
		c.useRouters(c.discovery.Load().incarnation, sent.Goaway.GetEndpoints())
		return nil, false
	case *pb.RouteUpdate_Error:
		if sent.Error.GetCode() != pb.ErrorCode_TABLE_NOT_FOUND && sent.Error.GetRule() != pb.Rule_RULE_EMPTIES_TABLE {
			return nil, false
		}
		if live := c.openTable(update.GetTable()); live != nil {
			live.takeAbsence(sent.Error)
		}
	}
	return outdated, true
}
