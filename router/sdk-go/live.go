package undb

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"undb.io/sdk-go/internal/pb"
	"undb.io/sdk-go/internal/route"
)

// Routers are asked for one table at most this often, so that a failover does not overload them.
const refreshInterval = 200 * time.Millisecond

// liveRoute is the current route of a table, shared by all its handles.
type liveRoute struct {
	client *Client
	name   string
	route  atomic.Pointer[route.Route]
	// gone is set while routers say that the table was deleted.
	gone atomic.Bool
	// snapshot is set if the route says where the views of that snapshot are, and never changes. origin is then the table's live route.
	snapshot *Snapshot
	origin   *liveRoute

	changing   sync.Mutex
	refreshing singleFlight
	requestIDs requestIDs
	elsewhere  elsewhere
	ownWrites  ownWrites
}

// update replaces the route, unless next refuses.
func (l *liveRoute) update(next func(*route.Route) (*route.Route, error)) error {
	l.changing.Lock()
	defer l.changing.Unlock()
	updated, err := next(l.route.Load())
	if err == nil {
		l.route.Store(updated)
		l.setPresent()
	}
	return err
}

// setPresent subscribes again to a table that was deleted and has returned.
func (l *liveRoute) setPresent() {
	if l.gone.Swap(false) {
		l.client.notifyTablesChanged()
	}
}

func (l *liveRoute) takeSnapshot(snapshot *pb.TableRoute) error {
	return l.update(func(known *route.Route) (*route.Route, error) { return known.WithSnapshot(snapshot) })
}

// learnShards reports whether the shards that a store has named were news.
func (l *liveRoute) learnShards(shards []*pb.Shard) bool {
	l.changing.Lock()
	defer l.changing.Unlock()
	next := l.route.Load().WithShards(shards)
	if next != nil {
		l.route.Store(next)
	}
	return next != nil
}

// refresh asks a router in the background. If none answers, the known route stays in use.
func (l *liveRoute) refresh() *flight {
	if l.origin != nil {
		// Only the address of a store can change.
		return l.origin.refresh()
	}
	return l.refreshing.start(refreshInterval, func() error {
		ctx, cancel := context.WithTimeout(l.client.ctx, defaultTimeout)
		defer cancel()
		return l.resolve(ctx)
	})
}

// resolve asks the routers in turn until one answers.
func (l *liveRoute) resolve(ctx context.Context) error {
	c := l.client
	deadline := c.deadline(ctx, time.Now())
	shown, err := c.login.ticket(ctx, deadline, l.name, nil)
	if errors.Is(err, ErrTableNotFound) {
		l.gone.Store(true)
	}
	if err != nil {
		return err
	}
	asked := c.discovery.Load()
	for i, router := range asked.routers {
		// A router that hangs must leave time for the others.
		share, cancel := context.WithTimeout(ctx, time.Until(deadline)/time.Duration(len(asked.routers)-i))
		err = l.resolveAt(share, router, shown)
		cancel()
		if !isRetryable(err) {
			break
		}
	}
	if shown != nil && errors.Is(err, ErrUnauthenticated) {
		if _, refusal := c.login.ticket(ctx, deadline, l.name, shown); refusal != nil {
			return refusal
		}
		return unavailable("a router refused the signed access token")
	}
	if isRetryable(err) && c.discovery.Load() == asked {
		c.rediscover()
	}
	return err
}

func (l *liveRoute) resolveAt(ctx context.Context, router string, shown *ticket) error {
	c := l.client
	token, err := c.bearer(shown)
	if err != nil {
		return err
	}
	request, answer := &pb.ResolveRequest{ClusterId: c.ClusterID(), Table: l.name, Known: l.knownVersion()}, &pb.ResolveResponse{}
	if err := c.invoke(ctx, router, "/undb.v1.Router/Resolve", token, request, answer); err != nil {
		return err
	}
	switch refusal := answer.GetError(); {
	case refusal.GetCode() == pb.ErrorCode_TABLE_NOT_FOUND || refusal.GetRule() == pb.Rule_RULE_EMPTIES_TABLE:
		l.takeAbsence(refusal)
		return tableNotFound(l.name)
	case refusal != nil:
		c.useRouters(c.discovery.Load().incarnation, answer.GetGoaway().GetEndpoints())
		return fromWire(refusal)
	case answer.GetNotModified():
		l.setPresent()
	default:
		if err := l.takeSnapshot(answer.GetRoute()); err != nil {
			return unavailable("%s: %v", router, err)
		}
	}
	return nil
}

// takeAbsence keeps the route of a table that is missing without a record of its deletion, because metadata may have been lost.
func (l *liveRoute) takeAbsence(refusal *pb.Error) {
	if refusal.GetRule() != pb.Rule_RULE_EMPTIES_TABLE {
		l.gone.Store(true)
	}
}

func (l *liveRoute) knownVersion() *pb.RouteVersion {
	known := l.route.Load()
	if known == nil {
		return nil
	}
	return &pb.RouteVersion{Incarnation: known.Version.Incarnation, Version: known.Version.Number}
}
