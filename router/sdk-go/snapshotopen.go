package undb

import (
	"context"
	"errors"
	"slices"
	"time"

	"undb.io/sdk-go/internal/pb"
	"undb.io/sdk-go/internal/route"
)

// The pause between attempts to open a snapshot grows up to that of this round.
const openingRoundMax = 7

// snapshotPart is one table of a snapshot that is being opened.
type snapshotPart struct {
	table *Table
	// site is the table at the site that serves the snapshot.
	site *liveRoute
	// routes and ticket are those of the latest attempt.
	routes *route.Route
	ticket *ticket
}

// opening is the attempts to open a snapshot at one site (docs/reference/protocol.md). The leader of the first shard coordinates
// each of them. The call's live route is that of the table which the current step concerns.
type opening struct {
	call
	parts []snapshotPart
	// failures counts the attempts that a coordinator has reported as failed.
	failures int
}

func (c *Client) openSnapshot(ctx context.Context, tables []*Table, renewInterval time.Duration) (*Snapshot, error) {
	var parts []snapshotPart
	for _, table := range tables {
		if table == nil || table.live.client != c {
			return nil, invalid("the tables of a snapshot must be opened by the client that opens the snapshot")
		}
		if !slices.ContainsFunc(parts, func(part snapshotPart) bool { return part.table.live == table.live }) {
			parts = append(parts, snapshotPart{table: table})
		}
	}
	if len(parts) == 0 {
		return nil, invalid("a snapshot needs at least one table")
	}
	for deadline := c.deadline(ctx, time.Now()); ; {
		o := opening{started: time.Now(), deadline: deadline, parts: parts}
		opened, err := o.open(ctx)
		if err == nil {
			return newSnapshot(parts, opened, renewInterval)
		}
		if err := o.awaitPrimary(ctx, err); err != nil {
			return nil, err
		}
	}
}

// staysAtSecondary reports whether the table's snapshots go to the client's own secondary site, which refuses them.
func (t *Table) staysAtSecondary() bool {
	return t.sites == pb.SiteRule_SITE_RULE_WRITABLE && t.live.route.Load().Link.GetAccess() == accessActiveSecondary
}

// awaitPrimary pauses if a switchover may end the error, and otherwise returns it.
func (o *opening) awaitPrimary(ctx context.Context, err error) error {
	// The refusal concerns the table of the last step.
	i := slices.IndexFunc(o.parts, func(part snapshotPart) bool { return part.site == o.live })
	table, rule := o.parts[max(i, 0)].table, pb.SiteRule_SITE_RULE_PRIMARY
	if table.staysAtSecondary() && !isRetryable(err) {
		return err
	}
	if table.sites == pb.SiteRule_SITE_RULE_ANY {
		rule = table.sites
	}
	return table.awaitPrimary(ctx, err, &rule, o.deadline)
}

// chooseSites finds the site of each table, and waits until that site has the client's earlier writes.
func (o *opening) chooseSites(ctx context.Context) (err error) {
	for i := range o.parts {
		part := &o.parts[i]
		part.site = part.table.live
		if rule := part.table.sites; !part.table.staysAtSecondary() {
			if part.site, err = part.table.chooseSite(ctx, &footprint{}, &rule, pb.Consistency_LINEARIZABLE, o.deadline); err != nil {
				return err
			}
		}
		if part.site.client != o.parts[0].site.client {
			return invalid("the tables of a snapshot must have the same primary site, but %q and %q do not", o.parts[0].site.name, part.site.name)
		}
	}
	return nil
}

// open makes attempts until one succeeds, and returns where the views are.
func (o *opening) open(ctx context.Context) (*pb.SnapshotResponse, error) {
	if err := o.chooseSites(ctx); err != nil {
		return nil, err
	}
	for {
		if isReady, err := o.prepare(ctx); err != nil {
			return nil, err
		} else if !isReady {
			continue
		}
		first := o.parts[0]
		o.live = first.site
		shard := first.routes.Shards[0]
		store := o.pick(first.routes, shard)
		if store == 0 {
			o.nextRound(ctx, 0, leaderlessPauseMax)
			continue
		}
		request := &pb.KvRequest{Header: o.header(first.routes, shard, store), Op: &pb.KvRequest_Snapshot{Snapshot: o.request()}}
		o.bytes = request.SizeVT()
		response, failed := o.attempt(ctx, request, first.routes.Stores[store].GetAddress(), first.ticket, time.Now())
		var err error
		switch opened := response.GetSnapshot(); {
		case failed != nil:
			err = o.recoverRefusal(ctx, failed, shard, store)
		case opened == nil:
			err = invalidResponse()
		case opened.GetFailure() != nil:
			shard.ProveLeader(store)
			err = o.recoverFailure(ctx, opened.GetFailure(), opened.GetFailedTableId())
		default:
			shard.ProveLeader(store)
			o.live.client.budget.successes.Add(1)
			return opened, nil
		}
		if err != nil {
			return nil, err
		}
	}
}

// prepare sets the route and ticket of each table. It reports false after a pause if a ticket cannot be had yet.
func (o *opening) prepare(ctx context.Context) (bool, error) {
	for i := range o.parts {
		part := &o.parts[i]
		o.live = part.site
		err := o.checkRunning(ctx, time.Now())
		if err != nil {
			return false, err
		}
		part.routes = o.live.route.Load()
		if part.ticket, err = o.ticketFor(ctx, part.routes); err != nil || (part.ticket == nil && o.live.client.login != nil) {
			return false, err
		}
	}
	return true, nil
}

func (o *opening) request() *pb.SnapshotRequest {
	open := &pb.OpenSnapshot{Attempt: uint32(o.failures)}
	for _, part := range o.parts {
		for i, shard := range part.routes.Shards {
			address := &pb.ShardAddress{TableId: part.routes.TableID, ShardId: shard.ID, Epoch: shard.Epoch, StoreIds: shard.Voters()}
			wire := &pb.SnapshotShard{Address: address, Range: rangeToWire(shard.Range)}
			if i == 0 && part.ticket != nil {
				wire.Ticket = part.ticket.signed
			}
			open.Shards = append(open.Shards, wire)
		}
	}
	return &pb.SnapshotRequest{Action: &pb.SnapshotRequest_Open{Open: open}}
}

// recoverRefusal prepares the next attempt after a store has not accepted the request, or returns the error that ends the opening.
func (o *opening) recoverRefusal(ctx context.Context, failed *failure, shard *route.Shard, store uint64) error {
	if failed.refusal.GetLogInAgain() && o.parts[0].ticket != nil {
		// The store does not say which table's ticket it has refused.
		for _, part := range o.parts[1:] {
			o.live = part.site
			if _, err := o.renew(ctx, part.ticket); err != nil {
				return err
			}
		}
		o.live = o.parts[0].site
	}
	return o.recover(ctx, failed, shard, store, o.parts[0].ticket)
}

// recoverFailure prepares the next attempt after the coordinator has failed, or returns the error that ends the opening.
func (o *opening) recoverFailure(ctx context.Context, refusal *pb.Error, tableID uint64) error {
	i := slices.IndexFunc(o.parts, func(part snapshotPart) bool { return part.routes.TableID == tableID })
	o.live = o.parts[max(i, 0)].site
	code, err := refusal.GetCode(), fromWire(refusal)
	if code >= pb.ErrorCode_INVALID_ARGUMENT || (errors.Is(err, ErrQuotaExceeded) && o.isTooLate(time.Now().Add(err.RetryAfter))) {
		return err
	}
	// The coordinator finds leaders itself, so only a second failure suggests that the route is out of date.
	if i >= 0 && !o.live.learnShards(refusal.GetShards()) && o.failures > 0 && code != pb.ErrorCode_SERVER_BUSY {
		o.live.refresh()
	}
	o.pause(ctx, max(backoff(min(o.failures, openingRoundMax)), err.RetryAfter))
	o.last, o.failures = &failure{refusal: refusal}, o.failures+1
	return nil
}
