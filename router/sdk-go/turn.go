package undb

import (
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"undb.io/sdk-go/internal/pb"
	"undb.io/sdk-go/internal/route"
)

const (
	// A leader grants no turn on more prefixes.
	turnPrefixesMax = 50_000
	// A renewal or a release that takes longer is useless, because the turn has expired by then.
	turnUpkeepTimeout = time.Second
	turnRenewalMin    = 10 * time.Millisecond
)

// turns make other writers wait while a transaction runs again (docs/internals/turns.md). They only provide fairness, so the
// transaction goes ahead without those that it cannot get.
type turns struct {
	// ids has the id of the turns in each table where a leader has granted one.
	ids  map[*liveRoute]uint64
	stop context.CancelFunc
}

func (held *turns) release() {
	if held.stop != nil {
		held.stop()
	}
	held.ids = nil
}

// takeTurns asks every shard that a run has used. All clients do that in the order of table ids and keys, so they cannot deadlock.
func takeTurns(ctx context.Context, deadline time.Time, tables []*txTable) *turns {
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	holding, stop := context.WithCancel(context.Background())
	held := &turns{ids: map[*liveRoute]uint64{}, stop: stop}
	for _, used := range tables {
		id, routes := max(rand.Uint64(), 1), used.table.primary().route.Load()
		byShard := map[string]*pb.TurnRequest{}
		for _, prefix := range slices.Concat(used.prefixes, slices.Collect(maps.Keys(used.read)), slices.Collect(maps.Keys(used.writes))) {
			start := routes.Locate(prefix).Range.Start
			if byShard[start] == nil {
				byShard[start] = &pb.TurnRequest{Id: id, IsShared: true}
			}
			request := byShard[start]
			if len(request.Prefixes) < turnPrefixesMax {
				request.Prefixes = append(request.Prefixes, []byte(prefix))
			}
			request.IsShared = request.IsShared && used.writes[prefix] == nil
		}
		for _, start := range slices.Sorted(maps.Keys(byShard)) {
			if ctx.Err() == nil && used.table.takeTurn(ctx, holding, byShard[start]) {
				held.ids[used.table.live] = id
			}
		}
	}
	return held
}

// takeTurn waits for a turn in one shard, and keeps it until holding ends.
func (t *Table) takeTurn(ctx, holding context.Context, request *pb.TurnRequest) bool {
	key := string(request.GetPrefixes()[0])
	answer, err := t.sendTurn(ctx, key, request)
	for err == nil && answer.GetState() == pb.TurnResponse_WAITING {
		answer, err = t.sendTurn(ctx, key, request)
	}
	if answer.GetState() != pb.TurnResponse_HELD {
		return false
	}
	upkeep := func(releases bool) (*pb.TurnResponse, error) {
		ctx, cancel := context.WithTimeout(t.live.client.ctx, turnUpkeepTimeout)
		defer cancel()
		return t.sendTurn(ctx, key, &pb.TurnRequest{Id: request.GetId(), Releases: releases})
	}
	go func() {
		for sleep(holding, max(time.Duration(answer.GetLeaseMs())*time.Millisecond/4, turnRenewalMin)) {
			if renewed, err := upkeep(false); err == nil && renewed.GetState() != pb.TurnResponse_HELD {
				return
			}
		}
		// If this fails, the turn expires.
		_, _ = upkeep(true)
	}()
	return true
}

func (t *Table) sendTurn(ctx context.Context, key string, turn *pb.TurnRequest) (*pb.TurnResponse, error) {
	build := func(shard *route.Shard, request *pb.KvRequest) bool {
		isOutside := func(prefix []byte) bool { return !shard.Range.Contains(string(prefix)) }
		sent := &pb.TurnRequest{Id: turn.GetId(), IsShared: turn.GetIsShared(), Releases: turn.GetReleases()}
		sent.Prefixes, request.Op = slices.DeleteFunc(slices.Clone(turn.GetPrefixes()), isOutside), &pb.KvRequest_Turn{Turn: sent}
		return true
	}
	rule := t.sites
	result, err := t.repeatable(ctx, call{key: key, build: build, bytes: turn.SizeVT()}, nil, &rule)
	return result.response.GetTurn(), err
}
