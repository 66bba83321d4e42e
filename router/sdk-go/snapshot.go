package undb

import (
	"context"
	"iter"
	"runtime"
	"sync/atomic"
	"time"

	"undb.io/sdk-go/internal/pb"
	"undb.io/sdk-go/internal/route"
)

// The stores keep a snapshot for 30 seconds after its last renewal.
const snapshotRenewInterval = 5 * time.Second

// Snapshot is a read-only view of some tables at one moment. It is safe for concurrent use.
//
// It has every write that was acknowledged before it was opened, and all of a transaction or nothing. A read that cannot be
// answered for that moment fails with [ErrSnapshotExpired].
type Snapshot struct {
	lease  *snapshotLease
	viewID uint64
	// views has the frozen route of each table, by its live route at the client's own site.
	views map[*liveRoute]*liveRoute
}

// Snapshot opens a snapshot of the tables. The context bounds only this call. Writers of these tables wait for about one round trip
// while it opens, and never afterwards.
//
// The snapshot is renewed in the background, until an hour after its last read. Close it as soon as possible, because the stores keep overwritten
// data for it. If neither the snapshot nor any of its tables is reachable any more, it is closed after a garbage collection.
//
// A secondary site of an active-active table refuses with [ErrNotPrimary], unless the table is given as [Table.AtPrimary].
func (c *Client) Snapshot(ctx context.Context, tables ...*Table) (*Snapshot, error) {
	for _, table := range tables {
		if table != nil {
			if err := table.awaitConversion(ctx); err != nil {
				return nil, err
			}
		}
	}
	return c.openSnapshot(ctx, tables, snapshotRenewInterval)
}

// newSnapshot returns the snapshot that the stores have opened, and starts its renewals.
func newSnapshot(parts []snapshotPart, opened *pb.SnapshotResponse, renewInterval time.Duration) (*Snapshot, error) {
	s := &Snapshot{lease: &snapshotLease{live: parts[0].site, id: opened.GetId()}, viewID: opened.GetViewId(), views: map[*liveRoute]*liveRoute{}}
	for _, part := range parts {
		routes, err := part.routes.OfViews(opened)
		if err != nil || opened.GetId() == nil {
			return nil, invalidResponse()
		}
		view := &liveRoute{client: part.site.client, name: part.site.name, snapshot: s, origin: part.site}
		view.route.Store(routes)
		s.views[part.table.live] = view
	}
	renewing, stop := context.WithCancel(s.lease.live.client.ctx)
	s.lease.stop = stop
	go s.lease.keep(renewing, renewInterval)
	runtime.AddCleanup(s, func(stop context.CancelFunc) { stop() }, stop)
	return s, nil
}

// Table returns one of the snapshot's tables as of its moment. [Table.Stale] has no effect.
func (s *Snapshot) Table(table *Table) (*SnapshotTable, error) {
	if table == nil {
		return nil, invalid("the table is nil")
	}
	view := s.views[table.live]
	if view == nil {
		for live := range s.views {
			if live.client == table.live.client && live.name == table.live.name {
				return nil, snapshotExpired("table %q has been replaced since the snapshot was opened", table.Name())
			}
		}
		return nil, invalid("table %q is not part of this snapshot; name it when you open the snapshot, with the same client", table.Name())
	}
	return &SnapshotTable{Table{live: view, consistency: pb.Consistency_PINNED, sites: pb.SiteRule_SITE_RULE_PRIMARY}}, nil
}

// Close ends the snapshot for all its tables, and waits until the stores have released it, for at most the client's timeout. If it
// fails, the stores release the snapshot within 30 seconds. Further calls do nothing.
func (s *Snapshot) Close() error {
	if s.lease.isClosed.Swap(true) {
		return nil
	}
	s.lease.stop()
	return s.lease.release()
}

// SnapshotTable is one table of a [Snapshot]. It is safe for concurrent use.
type SnapshotTable struct{ table Table }

// Name returns the table's name.
func (t *SnapshotTable) Name() string { return t.table.Name() }

// Get is like [Table.Get].
func (t *SnapshotTable) Get(ctx context.Context, key Key) (Record, error) {
	return t.table.Get(ctx, key)
}

// Meta is like [Table.Meta].
func (t *SnapshotTable) Meta(ctx context.Context, key Key) (Record, error) {
	return t.table.Meta(ctx, key)
}

// GetMany is like [Table.GetMany], but all records are of the snapshot's moment.
func (t *SnapshotTable) GetMany(ctx context.Context, keys ...Key) ([]*Record, error) {
	return t.table.GetMany(ctx, keys...)
}

// Scan is like [Table.Scan], but all records are of the snapshot's moment.
func (t *SnapshotTable) Scan(ctx context.Context, options ScanOptions) iter.Seq2[Record, error] {
	return t.table.Scan(ctx, options)
}

// ScanPages is like [Table.ScanPages], but all pages are of the snapshot's moment. A cursor does not name the snapshot.
func (t *SnapshotTable) ScanPages(ctx context.Context, options ScanOptions) iter.Seq2[Page, error] {
	return t.table.ScanPages(ctx, options)
}

// viewID returns the moment of the reads that use this route, or 0 outside a snapshot.
func (l *liveRoute) viewID() uint64 {
	if l.snapshot == nil {
		return 0
	}
	return l.snapshot.viewID
}

// addressOf returns the address of a store. A snapshot prefers that of the live route, because all calls share one session for each
// store, and an outdated address would replace it.
func (l *liveRoute) addressOf(routes *route.Route, store uint64) string {
	if l.origin != nil {
		if address := l.origin.route.Load().Stores[store].GetAddress(); address != "" {
			return address
		}
	}
	return routes.Stores[store].GetAddress()
}

func snapshotExpired(format string, args ...any) *Error {
	return newError(pb.ErrorCode_SNAPSHOT_EXPIRED, format+"; repeat all its reads in a new snapshot", args...)
}

// snapshotLease keeps a snapshot open. It must not refer to the [Snapshot], which could then never become unreachable.
type snapshotLease struct {
	// The leader of this table's first shard passes each request on to the store that has opened the snapshot.
	live *liveRoute
	id   *pb.SnapshotId
	// stop ends the renewals.
	stop     context.CancelFunc
	isClosed atomic.Bool
}

// keep renews the snapshot until ctx ends or a renewal fails for good. It then releases the snapshot, unless Close does that.
func (l *snapshotLease) keep(ctx context.Context, interval time.Duration) {
	defer l.stop()
	for sleep(ctx, interval) {
		// The client's timeout can be longer than the lease.
		err := l.send(ctx, defaultTimeout, &pb.SnapshotRequest{Action: &pb.SnapshotRequest_Renew{Renew: l.id}})
		if err != nil && !isRetryable(err) {
			break
		}
	}
	if !l.isClosed.Load() {
		// If this fails, the stores end the snapshot when its lease is over.
		_ = l.release()
	}
}

func (l *snapshotLease) release() error {
	return l.send(context.Background(), l.live.client.config.Timeout, &pb.SnapshotRequest{Action: &pb.SnapshotRequest_Close{Close: l.id}})
}

func (l *snapshotLease) send(ctx context.Context, timeout time.Duration, action *pb.SnapshotRequest) error {
	now := time.Now()
	c := call{live: l.live, started: now, deadline: now.Add(timeout), build: func(_ *route.Shard, request *pb.KvRequest) bool {
		request.Op = &pb.KvRequest_Snapshot{Snapshot: action}
		return true
	}}
	_, err := c.run(ctx)
	return err
}
