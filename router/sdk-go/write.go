package undb

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"undb.io/sdk-go/internal/keys"
	"undb.io/sdk-go/internal/pb"
	"undb.io/sdk-go/internal/route"
)

const (
	batchLenMax   = 1000
	batchBytesMax = 8 << 20
	// How many request ids a write gets if shards refuse them for their time.
	requestIDsMax = 3
	// A shard forgets more while its refusal is on the way.
	forgettingMarginMs = 100
	// One shard's part of a range deletion can take this long.
	deleteRangeTimeout = time.Minute
)

// Write applies up to 1,000 mutations atomically and exactly once, and returns a result for each. If a condition does not hold, it
// returns a [*ConditionError].
//
// Keys that share a shard take one log entry, as keys with the same hash key always do. Any other batch is a transaction.
func (t *Table) Write(ctx context.Context, mutations ...Mutation) ([]Result, error) {
	if err := checkSize("mutations of a batch", len(mutations), batchLenMax); err != nil || len(mutations) == 0 {
		return nil, err
	}
	batch := make([]encodedMutation, len(mutations))
	for i := range mutations {
		var err error
		if batch[i], err = mutations[i].encode(t.hashed()); err != nil {
			return nil, err
		}
	}
	results, err := t.writeEncoded(ctx, batch)
	if errors.Is(err, errRegroup) && !errors.Is(err, ErrAmbiguous) {
		return t.commitBatch(ctx, batch)
	}
	return results, err
}

// commitBatch applies a batch whose keys are in several shards.
func (t *Table) commitBatch(ctx context.Context, batch []encodedMutation) ([]Result, error) {
	// A commit has its mutations in the order of their keys.
	order := make([]int, len(batch))
	for i := range order {
		order[i] = i
	}
	slices.SortStableFunc(order, func(a, b int) int { return cmp.Compare(batch[a].encoded, batch[b].encoded) })
	share := tableShare{table: forTransaction(t), id: t.live.route.Load().TableID}
	for n, i := range order {
		if n == 0 || batch[order[n-1]].encoded != batch[i].encoded {
			share.mutations = append(share.mutations, nil)
		}
		last := &share.mutations[len(share.mutations)-1]
		*last = append(*last, batch[i])
	}
	c := &commit{shares: []tableShare{share}, writes: true, isBatch: true, beganMs: t.live.client.clock.nowMs()}
	answer, err := c.send(ctx)
	if err != nil {
		return nil, err
	}
	response := &pb.WriteResponse{Applied: answer.GetOutcome() == pb.CommitResponse_COMMITTED, Results: answer.GetResults()}
	switch {
	case response.Applied && len(response.Results) == len(order):
		response.Results = make([]*pb.MutationResult, len(order))
		for n, i := range order {
			response.Results[i] = answer.GetResults()[n]
		}
	case answer.GetOutcome() == pb.CommitResponse_CONDITION_FAILED && int(answer.GetFailed()) < len(order):
		response.Failed = uint32(order[answer.GetFailed()])
	default:
		response = nil
	}
	return resultsOf(batch, response)
}

func (t *Table) writeEncoded(ctx context.Context, batch []encodedMutation) ([]Result, error) {
	write, bytes := &pb.WriteRequest{Mutations: make([]*pb.Mutation, len(batch))}, 0
	for i, m := range batch {
		write.Mutations[i], bytes = m.wire, bytes+m.bytes
	}
	if err := checkSize("bytes of a batch", bytes, batchBytesMax); err != nil && len(batch) > 1 {
		return nil, err
	}
	build := func(shard *route.Shard, request *pb.KvRequest) bool {
		request.Op = &pb.KvRequest_Write{Write: write}
		return !slices.ContainsFunc(batch, func(m encodedMutation) bool { return !shard.Range.Contains(m.encoded) })
	}
	deadline, rule := t.live.client.deadline(ctx, time.Now()), t.sites
	if err := t.awaitWrites(ctx, batch); err != nil {
		return nil, err
	}
	f := t.footprintOf(batch)
	// Each pass has a new request id. It is repeated only if no attempt with the previous id can have been applied.
	for ids := 1; ; {
		live, err := t.chooseSite(ctx, f, &rule, pb.Consistency_LINEARIZABLE, deadline)
		if err != nil {
			if err := t.awaitPrimary(ctx, err, &rule, deadline); err != nil {
				return nil, err
			}
			continue
		}
		shard := live.route.Load().Locate(batch[0].encoded).ID
		id, window := live.requestIDs.take(shard, live.client.clock.nowMs())
		c := call{live: live, started: time.Now(), deadline: deadline, key: batch[0].encoded, build: build, bytes: bytes, id: id}
		c.omitsVersions, c.identity = t.omitsVersions, t.identity
		result, err := c.run(ctx)
		if errors.Is(err, ErrAmbiguous) && !build(live.route.Load().Locate(c.key), &pb.KvRequest{}) {
			result, err = c.resolveDivided(ctx, err)
		}
		live.requestIDs.finish(id, window)
		if err == nil {
			t.rememberWrite(live, f, result)
			return resultsOf(batch, result.response.GetWrite())
		}
		if tooOld := (*tooOldError)(nil); errors.As(err, &tooOld) {
			if ids++; ids > requestIDsMax {
				return nil, newError(pb.ErrorCode_TOO_OLD, "this machine's clock and the cluster's differ: %v", err)
			}
			live.requestIDs.learnEarliest(shard, tooOld.refusal.GetWatermarkMs()+forgettingMarginMs)
		} else if err := t.awaitPrimary(ctx, err, &rule, deadline); err != nil {
			return nil, err
		}
	}
}

func resultsOf(batch []encodedMutation, response *pb.WriteResponse) ([]Result, error) {
	sent, failed := response.GetResults(), int(response.GetFailed())
	if response == nil || failed >= len(batch) || (response.GetApplied() && len(sent) != len(batch)) {
		return nil, newError(pb.ErrorCode_AMBIGUOUS, "a store sent an invalid response")
	}
	if !response.GetApplied() {
		err := &ConditionError{Index: failed}
		if at := min(failed, len(sent)-1); at >= 0 {
			err.Current = optionalRecord(batch[failed].key, sent[at].GetPrevious())
		}
		return nil, err
	}
	results := make([]Result, len(sent))
	for i, one := range sent {
		results[i] = Result{one.GetVersion(), one.GetExisted(), one.GetNumber(), optionalRecord(batch[i].key, one.GetPrevious())}
	}
	return results, nil
}

// DeleteRange removes all records of a span, and returns their number. It is not atomic, and is safe to repeat after an error.
//
// Only [All] empties the table: the zero Span, an empty [Prefix] and a
// range without bounds are an [ErrInvalidArgument].
func (t *Table) DeleteRange(ctx context.Context, span Span) (int64, error) {
	if span.bounds == nil || span.lacksBounds {
		return 0, invalid("an unset span, an empty prefix or a range without bounds would delete every record of table %q; "+
			"call DeleteRange with undb.All() if you mean that", t.Name())
	}
	t = t.pinned()
	left, err := span.encode(t.hashed())
	if err == nil && t.canHoldOtherNames(span, left) {
		return t.deleteEach(ctx, span)
	}
	err = cmp.Or(err, t.awaitSpan(ctx, span))
	// Redis values outside the span need the collector's registry, or their pages would never be freed.
	keepsRegistry, registry := left != keys.Range{}, keys.WithPrefix(keys.Encode(t.hashed(), registryHashKey, ""))
	// No encoded key is empty.
	left.Start = cmp.Or(left.Start, "\x00")
	var deleted int64
	for err == nil && !left.Empty() {
		if keepsRegistry && registry.Contains(left.Start) {
			left.Start = registry.End
			continue
		}
		part := left
		if keepsRegistry && left.Start < registry.Start {
			part = left.Intersect(keys.Range{End: registry.Start})
		}
		var result served
		if result, err = t.deleteFirstShard(ctx, part); err != nil {
			break
		}
		for _, one := range result.response.GetWrite().GetResults() {
			deleted += one.GetNumber()
		}
		if left.Start = part.Intersect(result.shard.Range).End; left.Start == "" {
			break
		}
	}
	return deleted, err
}

// DeletePrefix is like [Table.DeleteRange] with a [Prefix].
func (t *Table) DeletePrefix(ctx context.Context, prefix string) (int64, error) {
	return t.DeleteRange(ctx, Prefix(prefix))
}

func (t *Table) deleteFirstShard(ctx context.Context, of keys.Range) (served, error) {
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, max(t.live.client.config.Timeout, deleteRangeTimeout))
		defer cancel()
	}
	build := func(shard *route.Shard, request *pb.KvRequest) bool {
		op := &pb.Mutation_DeleteRange{DeleteRange: &pb.DeleteRange{End: []byte(of.Intersect(shard.Range).End)}}
		request.Op = &pb.KvRequest_Write{Write: &pb.WriteRequest{Mutations: []*pb.Mutation{{Key: []byte(of.Start), Op: op}}}}
		return true
	}
	linearizable := &Table{live: t.live, identity: t.identity, sites: t.sites}
	return linearizable.repeatable(ctx, call{key: of.Start, build: build}, &footprint{span: of, placement: onlyPrimary}, &linearizable.sites)
}

// resolveDivided finds the outcome of an ambiguous write whose keys a split has separated.
//
// Both halves inherit the request ids, so a check of one key under the same id gets the write's answer if the write has run.
// Otherwise the check runs, and has a single result. The write can then never run, because its epoch is outdated.
func (c *call) resolveDivided(ctx context.Context, ambiguous error) (served, error) {
	check := &pb.Mutation{Key: []byte(c.key), Op: &pb.Mutation_Check{Check: &pb.Empty{}}}
	c.build = func(_ *route.Shard, request *pb.KvRequest) bool {
		request.Op = &pb.KvRequest_Write{Write: &pb.WriteRequest{Mutations: []*pb.Mutation{check}}}
		return true
	}
	c.started = time.Now()
	result, err := c.run(ctx)
	if err != nil {
		return served{}, ambiguous
	}
	if write := result.response.GetWrite(); write.GetApplied() && len(write.GetResults()) == 1 {
		return served{}, errRegroup
	}
	return result, nil
}
