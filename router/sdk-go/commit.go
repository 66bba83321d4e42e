package undb

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"undb.io/sdk-go/internal/pb"
	"undb.io/sdk-go/internal/route"
)

const (
	transactionPartsMax   = 256
	transactionBytesMax   = 32 << 20
	transactionRecordsMax = 250_000
	// The most mutations and checks of one part.
	partLenMax = 50_000
	// A commit that has yielded to another transaction pauses at most this long. For lockWaitMax, that is outside the retry budget.
	lockPauseMax = 32 * time.Millisecond
	lockWaitMax  = time.Second
)

// commit is the checks and mutations of a transaction (docs/reference/protocol.md).
//
// It keeps its request id and its anchor while any attempt may have been applied. Only a commit, a conflict or a failed fence
// settles an attempt whose outcome is unknown.
type commit struct {
	// shares are in the order of their tables' ids.
	shares []tableShare
	writes bool
	// isBatch is set if the caller wants the results, and the conditions are its own.
	isBatch bool
	beganMs uint64
}

// tableShare is what a transaction does in one table.
type tableShare struct {
	table          *Table
	id, term, turn uint64
	// mutations has those of each key, in key order. checks are in the order of their first keys.
	mutations [][]encodedMutation
	checks    []*pb.Check
}

func newCommit(tables []*txTable, withWrites bool, beganMs uint64, held *turns) *commit {
	c := &commit{beganMs: beganMs}
	for _, used := range tables {
		share := tableShare{table: used.table, id: used.id, term: used.term, turn: held.ids[used.table.live]}
		share.checks = slices.SortedFunc(maps.Values(used.checks), func(a, b *pb.Check) int { return slices.Compare(a.GetStart(), b.GetStart()) })
		if withWrites {
			writes := maps.Clone(used.writes)
			for _, fence := range used.fences {
				writes[fence.encoded] = append([]encodedMutation{fence}, writes[fence.encoded]...)
			}
			for _, key := range slices.Sorted(maps.Keys(writes)) {
				share.mutations = append(share.mutations, writes[key])
			}
		}
		if len(share.mutations)+len(share.checks) > 0 {
			c.shares, c.writes = append(c.shares, share), c.writes || len(share.mutations) > 0
		}
	}
	return c
}

func checkRecords(records int) error {
	return checkSize("records that a transaction reads or writes", records, transactionRecordsMax)
}

func checkBytes(check *pb.Check) int { return len(check.GetStart()) + len(check.GetEnd()) }

func batchBytes(batch []encodedMutation) (bytes int) {
	for _, m := range batch {
		bytes += m.bytes
	}
	return bytes
}

// refusal returns why no store would accept the commit, however it is divided.
func (c *commit) refusal() error {
	var records, bytes int
	for _, share := range c.shares {
		if len(c.shares) > 1 && share.table.live.route.Load().Link.GetSite() != 0 {
			return invalid("table %q is linked to other sites, so a transaction that uses it cannot use another table", share.table.Name())
		}
		for _, ofKey := range share.mutations {
			records, bytes = records+len(ofKey), bytes+batchBytes(ofKey)
			err := cmp.Or(checkSize("mutations of one key in a transaction", len(ofKey), partLenMax),
				checkSize("bytes in several mutations of one key", batchBytes(ofKey), batchBytesMax))
			if err != nil && len(ofKey) > 1 {
				return err
			}
		}
		for _, check := range share.checks {
			records, bytes = records+int(max(check.GetCount(), 1)), bytes+checkBytes(check)
		}
	}
	return cmp.Or(checkRecords(records), checkSize("bytes of keys and values in a transaction", bytes, transactionBytesMax))
}

// commitPart is at most one large batch for one shard.
type commitPart struct {
	// share is an index into commit.shares.
	share int
	shard *route.Shard
	bytes int
	wire  *pb.TransactionPart
}

// divide returns the parts for the routes of the shares. The first part has the anchor, whatever the routes.
func (c *commit) divide(routes []*route.Route) ([]*commitPart, error) {
	var parts []*commitPart
	last := map[*route.Shard]*commitPart{}
	// partFor returns a part of the key's shard that has room for count more items of these bytes in all.
	partFor := func(share int, key string, count, bytes int) *pb.TransactionPart {
		shard := routes[share].Locate(key)
		p := last[shard]
		if p == nil || len(p.wire.Mutations)+len(p.wire.Checks)+count > partLenMax || p.bytes+bytes > batchBytesMax {
			address := &pb.ShardAddress{TableId: routes[share].TableID, ShardId: shard.ID, Epoch: shard.Epoch, StoreIds: shard.Voters()}
			p = &commitPart{share: share, shard: shard, wire: &pb.TransactionPart{Shard: address, Turn: c.shares[share].turn}}
			last[shard], parts = p, append(parts, p)
		}
		p.bytes += bytes
		return p.wire
	}
	var index uint32
	for i, share := range c.shares {
		for _, ofKey := range share.mutations {
			wire := partFor(i, ofKey[0].encoded, len(ofKey), batchBytes(ofKey))
			for _, m := range ofKey {
				wire.Mutations, wire.Indexes, index = append(wire.Mutations, m.wire), append(wire.Indexes, index), index+1
			}
		}
	}
	for i, share := range c.shares {
		for _, check := range share.checks {
			wire := partFor(i, string(check.GetStart()), 1, checkBytes(check))
			wire.Checks = append(wire.Checks, check)
		}
	}
	return parts, checkSize("parts of a transaction (at least one for each shard)", len(parts), transactionPartsMax)
}

// anchor returns the index of a share, and the key in it whose shard is the transaction's home.
func (c *commit) anchor() (int, string) {
	if i := slices.IndexFunc(c.shares, func(share tableShare) bool { return len(share.mutations) > 0 }); i >= 0 {
		return i, c.shares[i].mutations[0][0].encoded
	}
	return 0, string(c.shares[0].checks[0].GetStart())
}

// send commits exactly once.
func (c *commit) send(ctx context.Context) (*pb.CommitResponse, error) {
	home, anchor := c.anchor()
	t, lives := c.shares[home].table, make([]*liveRoute, len(c.shares))
	for i, share := range c.shares {
		lives[i] = share.table.live
		if err := share.table.awaitWrites(ctx, share.mutations...); err != nil {
			return nil, err
		}
	}
	// Only a linked table can be served by another site, and it is alone in its transaction.
	var f *footprint
	if len(c.shares) == 1 && c.writes && len(t.live.client.sites) > 0 {
		f = &footprint{placement: onlyPrimary}
		for _, ofKey := range c.shares[0].mutations {
			f.keys = append(f.keys, ofKey[0].encoded)
		}
	}
	deadline, rule := t.live.client.deadline(ctx, time.Now()), t.sites
	// Each pass has a new request id. It is repeated only if no attempt with the previous id can have been applied.
	for ids := 1; ; {
		live, err := t.chooseSite(ctx, f, &rule, pb.Consistency_LINEARIZABLE, deadline)
		if err == nil {
			lives[home] = live
			shard := live.route.Load().Locate(anchor).ID
			id, window := live.requestIDs.take(shard, live.client.clock.nowMs())
			attempts := call{started: time.Now(), deadline: deadline, id: id, isCommit: true}
			var result served
			result, err = c.attempt(ctx, &attempts, lives)
			live.requestIDs.finish(id, window)
			if err == nil {
				isCommitted := result.response.GetCommit().GetOutcome() == pb.CommitResponse_COMMITTED
				if access := live.route.Load().Link.GetAccess(); isCommitted && access == accessActivePrimary {
					t.rememberWrite(live, f, result)
				}
				return result.response.GetCommit(), nil
			}
			if tooOld := (*tooOldError)(nil); errors.As(err, &tooOld) {
				if ids++; ids > requestIDsMax {
					return nil, newError(pb.ErrorCode_TOO_OLD, "this machine's clock and the cluster's differ: %v", err)
				}
				live.requestIDs.learnEarliest(shard, tooOld.refusal.GetWatermarkMs()+forgettingMarginMs)
				continue
			}
		}
		if !c.writes && errors.Is(err, ErrAmbiguous) {
			return nil, unavailable("the reads of the transaction could not be validated; try again")
		}
		if err := t.awaitPrimary(ctx, err, &rule, deadline); err != nil {
			return nil, err
		}
	}
}

// attempt makes all attempts with one request id. It points a.live at the table that each step concerns.
func (c *commit) attempt(ctx context.Context, a *call, lives []*liveRoute) (served, error) {
	routes, tickets := make([]*route.Route, len(lives)), make([]*ticket, len(lives))
	for {
		if isReady, err := c.prepare(ctx, a, lives, routes, tickets); err != nil {
			return served{}, a.stop(err)
		} else if !isReady {
			continue
		}
		parts, err := c.divide(routes)
		if err != nil {
			return served{}, a.stop(err)
		}
		home := parts[0]
		a.live = lives[home.share]
		store := a.pick(routes[home.share], home.shard)
		if store == 0 {
			a.nextRound(ctx, 0, leaderlessPauseMax)
			continue
		}
		wire, unsent := &pb.CommitRequest{BeganMs: c.beganMs, WantsResults: c.isBatch}, slices.Clone(tickets)
		for _, p := range parts {
			if shown := unsent[p.share]; shown != nil {
				p.wire.Ticket, unsent[p.share] = shown.signed, nil
			}
			wire.Parts, a.holdsTurn = append(wire.Parts, p.wire), a.holdsTurn || p.wire.GetTurn() != 0
		}
		a.bytes = wire.SizeVT()
		request := &pb.KvRequest{Header: a.header(routes[home.share], home.shard, store), Op: &pb.KvRequest_Commit{Commit: wire}}
		address := routes[home.share].Stores[store].GetAddress()
		response, failed := a.attempt(ctx, request, address, tickets[home.share], time.Now())
		if failed != nil {
			if !a.awaitLocks(ctx, failed) {
				err = a.recover(ctx, failed, home.shard, store, tickets[home.share])
			}
		} else {
			home.shard.ProveLeader(store)
			switch answer := response.GetCommit(); {
			case answer.GetOutcome() == pb.CommitResponse_COMMITTED, answer.GetOutcome() == pb.CommitResponse_CONFLICT,
				answer.GetOutcome() == pb.CommitResponse_CONDITION_FAILED && c.isBatch:
				a.live.client.budget.successes.Add(1)
				return served{response, home.shard, request.Header, address}, nil
			case answer.GetOutcome() == pb.CommitResponse_CONDITION_FAILED && c.fenceAt(answer.GetFailed()) != nil:
				err = lockLost(c.fenceAt(answer.GetFailed()).key)
			case answer.GetOutcome() == pb.CommitResponse_PART_FAILED && int(answer.GetPart()) < len(parts) && answer.GetPartError() != nil:
				p := parts[answer.GetPart()]
				a.live = lives[p.share]
				err = a.recoverPart(ctx, answer.GetPartError(), p.shard, store, tickets[p.share])
			default:
				err = newError(pb.ErrorCode_AMBIGUOUS, "a store sent an invalid response")
			}
		}
		if err != nil {
			return served{}, err
		}
	}
}

// fenceAt returns the mutation with this index in the transaction if it is a fence. No other mutation has a condition.
func (c *commit) fenceAt(index uint32) *encodedMutation {
	var all []encodedMutation
	for _, share := range c.shares {
		all = append(all, slices.Concat(share.mutations...)...)
	}
	if int(index) >= len(all) || all[index].wire.GetCondition() == nil {
		return nil
	}
	return &all[index]
}

// prepare sets the route and ticket of each table. It reports false after a pause if a ticket cannot be had yet.
func (c *commit) prepare(ctx context.Context, a *call, lives []*liveRoute, routes []*route.Route, tickets []*ticket) (bool, error) {
	for i, share := range c.shares {
		a.live = lives[i]
		err := a.checkRunning(ctx, time.Now())
		if err != nil {
			return false, err
		}
		routes[i] = a.live.route.Load()
		if err := share.table.requireID(share.id); err != nil {
			return false, err
		}
		if tickets[i], err = a.ticketFor(ctx, routes[i]); err != nil || (tickets[i] == nil && a.live.client.login != nil) {
			return false, err
		}
	}
	return true, nil
}

// requireID returns an error unless the table still has the id with which a transaction has used it.
func (t *Table) requireID(id uint64) error {
	if t.live.route.Load().TableID != id {
		return unavailable("table %q was created again during the transaction", t.Name())
	}
	return nil
}

// recoverPart prepares the next attempt after a shard of c.live has refused its part.
func (c *call) recoverPart(ctx context.Context, refusal *pb.Error, shard *route.Shard, store uint64, shown *ticket) error {
	// This attempt has done nothing, whatever the error.
	if mayBeApplied(refusal.GetCode()) {
		refusal.Code = pb.ErrorCode_UNAVAILABLE
	}
	failed, round := &failure{refusal: refusal}, c.round
	if c.awaitLocks(ctx, failed) {
		return nil
	}
	err := c.recover(ctx, failed, shard, store, shown)
	// The home has already tried the part's replicas, so the next attempt begins a new round.
	if err == nil && c.round == round {
		c.nextRound(ctx, 0, leaderlessPauseMax)
	}
	return err
}

// awaitLocks pauses and reports true if the attempt has probably yielded to another transaction, which is normal under contention.
func (c *call) awaitLocks(ctx context.Context, failed *failure) bool {
	refusal := failed.refusal
	if refusal.GetCode() != pb.ErrorCode_SERVER_BUSY || refusal.GetStoreIsOverloaded() || time.Since(c.started) >= lockWaitMax {
		return false
	}
	c.pause(ctx, max(jittered(2*time.Millisecond, lockPauseMax, c.round), time.Duration(refusal.GetRetryAfterMs())*time.Millisecond))
	c.round, c.last = c.round+1, failed
	return true
}

// validate repeats the checks without a log entry.
func (c *commit) validate(ctx context.Context) (pb.ValidateResponse_Verdict, error) {
	var isChanged, isUnknown atomic.Bool
	for _, share := range c.shares {
		starts := make([]string, len(share.checks))
		for i, check := range share.checks {
			starts[i] = string(check.GetStart())
		}
		err := share.table.readByShard(starts, batchLenMax, func(group []int) error {
			verdict, err := share.table.validate(ctx, pick(share.checks, group))
			isChanged.CompareAndSwap(false, verdict == pb.ValidateResponse_CHANGED)
			isUnknown.CompareAndSwap(false, err == nil && verdict != pb.ValidateResponse_UNCHANGED)
			return err
		})
		if err == nil {
			err = share.table.requireID(share.id)
		}
		if err != nil || isChanged.Load() {
			return pb.ValidateResponse_CHANGED, err
		}
		// Another term can mean another site, whose log is unrelated.
		isUnknown.CompareAndSwap(false, share.table.primary().route.Load().Link.GetTerm() != share.term)
	}
	if isUnknown.Load() {
		return pb.ValidateResponse_UNKNOWN, nil
	}
	return pb.ValidateResponse_UNCHANGED, nil
}

// validate repeats checks of one shard.
func (t *Table) validate(ctx context.Context, checks []*pb.Check) (pb.ValidateResponse_Verdict, error) {
	validate, rule := &pb.ValidateRequest{Checks: checks}, t.sites
	read := call{key: string(checks[0].GetStart()), bytes: validate.SizeVT()}
	read.build = func(shard *route.Shard, request *pb.KvRequest) bool {
		request.Op = &pb.KvRequest_Validate{Validate: validate}
		return !slices.ContainsFunc(checks, func(check *pb.Check) bool { return !shard.Range.Contains(string(check.GetStart())) })
	}
	result, err := t.repeatable(ctx, read, nil, &rule)
	if err == nil && result.response.GetValidate() == nil {
		err = invalidResponse()
	}
	return result.response.GetValidate().GetVerdict(), err
}
