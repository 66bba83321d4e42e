package undb

// At a secondary site of an active-active table, plain writes run locally and all others run at the primary. This file makes every
// call see the earlier writes of its client all the same (docs/internals/read-your-writes.md). Its invariants are:
//
//   - An acknowledged write is remembered until it is known to have arrived at the other site.
//   - A call runs only at a site that has the remembered writes to its keys. If no site that may serve it has them all, it waits
//     for the link.
//   - A plain put needs neither the link nor the primary. It waits only until its version will exceed those of the earlier writes.

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"undb.io/sdk-go/internal/keys"
	"undb.io/sdk-go/internal/pb"
	"undb.io/sdk-go/internal/route"
)

const (
	// The pause between two checks of a link's progress doubles up to this limit.
	linkPollPauseMax = 100 * time.Millisecond
	// A wait ends at most this long before the call's deadline, because a write with too little time would end as ambiguous.
	attemptReserveMax = 200 * time.Millisecond
	// The client's estimate of its site's time is trusted to within this margin.
	siteTimeMarginMs = 1000
)

// placement says which sites of an active-active table can serve a call from a secondary site.
type placement int

const (
	// eitherSite is for reads, and for plain writes whose result depends on the current record.
	eitherSite placement = iota
	// blindPuts is for puts that depend on nothing, and so can always run locally.
	blindPuts
	// onlyLocal is for batches with the option Locally.
	onlyLocal
	// onlyPrimary is for writes that a secondary refuses.
	onlyPrimary
)

// footprint describes the keys that a call reads or writes, and where it can run.
type footprint struct {
	// keys are the encoded keys. If they are nil, the call covers span.
	keys      []string
	span      keys.Range
	placement placement
}

// footprintOf returns nil if the client knows only one site.
func (t *Table) footprintOf(batch []encodedMutation) *footprint {
	if len(t.live.client.sites) == 0 {
		return nil
	}
	f := &footprint{keys: make([]string, len(batch))}
	isBlind, hasLocal, needsPrimary := true, false, false
	for i, m := range batch {
		f.keys[i] = m.encoded
		isPut := m.wire.GetPut() != nil && !m.wire.GetPut().GetKeepTtl()
		isPlain := m.wire.GetCondition() == nil && (isPut || m.wire.GetDelete() != nil)
		isBlind = isBlind && isPlain && isPut && !m.wire.GetReturnPrevious()
		hasLocal = hasLocal || m.wire.GetIsLocal()
		needsPrimary = needsPrimary || !(isPlain || m.wire.GetIsLocal())
	}
	switch {
	case needsPrimary:
		f.placement = onlyPrimary
	case isBlind:
		f.placement = blindPuts
	case hasLocal:
		f.placement = onlyLocal
	}
	return f
}

// origin is the site that has served a write.
type origin int

const (
	fromLocal origin = iota
	fromPrimary
)

// ownWrites is what a client remembers of its writes to one table. Its arrays are indexed by origin.
type ownWrites struct {
	mu sync.Mutex
	// term names the primary to which the writes fromPrimary and the watermarks refer.
	term   uint64
	recent [2]recentWrites
	// watermarks has the latest watermark that each receiving shard has reported, by the shard's range. It saves a request for
	// old writes.
	watermarks [2]map[keys.Range]uint64
}

// lockOwnWrites locks the table's ownWrites, and brings them to the latest known term.
func (t *Table) lockOwnWrites() *ownWrites {
	w := &t.live.ownWrites
	w.mu.Lock()
	if term := t.primary().route.Load().Link.GetTerm(); term != w.term {
		// The new primary has its own positions. By now it has every write of the old primary that was not lost.
		w.recent[fromPrimary].postpone(markAt(t.live.client.clock.nowMs()))
		w.term, w.watermarks = term, [2]map[keys.Range]uint64{{}, {}}
	}
	return w
}

// rememberWrite records a write that a site has answered. That includes a write whose condition has failed, so that the next read
// is not older than the record that the condition saw.
func (t *Table) rememberWrite(site *liveRoute, f *footprint, result served) {
	response, committed := result.response.GetWrite(), result.response.GetCommit()
	position := max(response.GetPosition(), committed.GetVersion())
	// Only the shards of an active-active table report a position.
	if f == nil || position == 0 || len(t.live.client.sites) == 0 {
		return
	}
	link := site.route.Load().Link
	if link.GetSite() == 0 || (site == t.live && claimsPrimary(link) && t.primary() == t.live) {
		return
	}
	mark := writeMark{position, max(result.response.GetNowMs(), site.client.clock.nowMs()), committed != nil}
	w := t.lockOwnWrites()
	defer w.mu.Unlock()
	recent := &w.recent[fromLocal]
	if site != t.live {
		recent = &w.recent[fromPrimary]
		if link.GetSite() != primaryOf(w.term) {
			// The primary has changed while the response was on its way.
			mark = mark.join(markAt(t.live.client.clock.nowMs()))
		}
	}
	if f.keys == nil {
		recent.addRange(rangeWrite{f.span.Intersect(result.shard.Range), mark})
	}
	for i, key := range f.keys {
		write := keyWrite{mark: mark, shard: result.shard.ID}
		if results := response.GetResults(); response.GetApplied() && i < len(results) {
			write.version = results[i].GetVersion()
		}
		recent.addKey(key, write)
	}
}

// earlierWrites returns the writes at each site that a call must follow, and the term to which they refer.
func (t *Table) earlierWrites(f *footprint) (writes [2][]rangeWrite, term uint64) {
	w := t.lockOwnWrites()
	defer w.mu.Unlock()
	writes[fromLocal] = w.recent[fromLocal].touching(f, func(string, writeMark) bool { return false })
	writes[fromPrimary] = w.recent[fromPrimary].touching(f, func(key string, mark writeMark) bool {
		return w.recent[fromLocal].keys[key].version > mark.position
	})
	return writes, w.term
}

// awaitOwnWrites waits until a site that may serve a call has the client's earlier writes to the call's keys, and reports whether
// that site is the local one. Unless prefersLocal is set, only the primary is considered.
func (t *Table) awaitOwnWrites(ctx context.Context, f *footprint, prefersLocal bool, deadline time.Time) (isLocal bool, err error) {
	if prefersLocal && f.placement == onlyPrimary {
		// The local site refuses the call, and the next attempt goes to the primary.
		return true, nil
	}
	// Writes that are acknowledged from now on are concurrent with the call, so a busy key cannot delay it for ever.
	writes, term := t.earlierWrites(f)
	if prefersLocal && len(writes[fromPrimary]) == 0 || !prefersLocal && len(writes[fromLocal]) == 0 {
		return prefersLocal, nil
	}
	ctx, cancel := context.WithDeadline(ctx, deadline.Add(-min(attemptReserveMax, time.Until(deadline)/4)))
	defer cancel()
	if prefersLocal && f.placement == blindPuts {
		return true, t.awaitLocalClock(ctx, writes[fromPrimary])
	}
	var lastFailure error
	for round := 0; ; round++ {
		for _, from := range []origin{fromPrimary, fromLocal} {
			isLocal := from == fromPrimary
			if isLocal && !prefersLocal || !isLocal && prefersLocal && f.placement == onlyLocal {
				continue
			}
			writes[from], err = t.stillOnTheirWay(ctx, from, writes[from], term, prefersLocal)
			if len(writes[from]) == 0 {
				return isLocal, nil
			}
			if err != nil && !isRetryable(err) {
				return false, err
			}
			if ctx.Err() == nil || round == 0 {
				lastFailure = cmp.Or(err, lastFailure)
			}
		}
		if !sleep(ctx, jittered(2*time.Millisecond, linkPollPauseMax, round)) {
			return false, cannotFollow(ctx, "the link between this site and the primary has not delivered it in time; "+
				"check `undb get links`, and try again", lastFailure)
		}
	}
}

// cannotFollow returns the retryable error of a call that has waited in vain for an earlier write, and so was never sent.
func cannotFollow(ctx context.Context, reason string, lastFailure error) error {
	err := unavailable("this call must follow an earlier write of the client, but %s", reason)
	if lastFailure != nil {
		err.Message += "; the last failed check: " + lastFailure.Error()
	}
	err.cause = ctx.Err()
	return err
}

// explainRedirect adds to the error of a read at the primary why the local site did not serve it.
func explainRedirect(err error) error {
	var known *Error
	if !errors.As(err, &known) || !known.retryable {
		return err
	}
	explained := *known
	explained.Message = "this site may lack earlier writes to these keys, so the read needs the primary: " + known.Message
	return &explained
}

// stillOnTheirWay returns the writes that are not known to have arrived at the other site, and forgets the others. It stops asking
// once it has found one that is missing.
func (t *Table) stillOnTheirWay(ctx context.Context, from origin, writes []rangeWrite, term uint64, hasAlternative bool) ([]rangeWrite, error) {
	if from == fromLocal && hasAlternative {
		// A primary that does not answer must not keep the call from noticing that it can now run locally.
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, connectTimeout)
		defer cancel()
	}
	var mu sync.Mutex
	var missing []rangeWrite
	var failed error
	var isIncomplete atomic.Bool
	concurrently(writes, func(write rangeWrite) {
		var hasArrived bool
		var err error
		if !isIncomplete.Load() {
			hasArrived, err = t.hasArrived(ctx, from, write, term)
		}
		if hasArrived {
			w := t.lockOwnWrites()
			w.recent[from].forget(write)
			w.mu.Unlock()
			return
		}
		isIncomplete.Store(true)
		mu.Lock()
		defer mu.Unlock()
		missing, failed = append(missing, write), cmp.Or(failed, err)
	})
	return missing, failed
}

// hasArrived reports whether every shard of the receiving site has its part of a write.
func (t *Table) hasArrived(ctx context.Context, from origin, write rangeWrite, term uint64) (bool, error) {
	own := t.live.route.Load().Link.GetSite()
	receiver, rule, source := t.live, pb.SiteRule_SITE_RULE_ANY, primaryOf(term)
	if from == fromLocal {
		receiver, rule, source = t.primary(), pb.SiteRule_SITE_RULE_PRIMARY, own
	}
	w := &t.live.ownWrites
	for left := write.span; ; {
		routes := receiver.route.Load()
		shard := routes.Locate(left.Start).Range
		if w.watermark(from, shard) <= write.mark.timeMs {
			progress, asked, err := t.askProgress(ctx, rule, source, left)
			if err != nil {
				return false, err
			}
			if progress.GetTerm() >= term && primaryOf(progress.GetTerm()) == own {
				// The client's own site has become the primary, so there is no other site to wait for.
				return true, nil
			}
			shard = asked
			w.learnWatermark(from, shard, progress.GetReceivedMs(), term, len(routes.Shards))
			hasPosition := progress.GetReceivedPosition() >= write.mark.position && !write.mark.isCommit
			if !hasPosition && progress.GetReceivedMs() <= write.mark.timeMs {
				return false, nil
			}
		}
		if left.Start = shard.End; shard.End == "" || left.Empty() {
			return true, nil
		}
	}
}

func (w *ownWrites) watermark(from origin, shard keys.Range) uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.watermarks[from][shard]
}

func (w *ownWrites) learnWatermark(from origin, shard keys.Range, timeMs, term uint64, shards int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if term != w.term {
		return
	}
	// Splits and merges leave entries for shards that no longer exist.
	if known := w.watermarks[from]; known == nil || len(known) > 2*shards {
		w.watermarks[from] = map[keys.Range]uint64{}
	}
	w.watermarks[from][shard] = timeMs
}

// awaitLocalClock waits until a local put gets a higher version than some writes at the primary, so that the put wins at every
// site. The keys of a batch are in one shard, so it asks only that shard.
func (t *Table) awaitLocalClock(ctx context.Context, writes []rangeWrite) error {
	latest := slices.MaxFunc(writes, func(a, b rangeWrite) int { return cmp.Compare(a.mark.position, b.mark.position) })
	position, clock := latest.mark.position, &t.live.client.clock
	if clock.offsetMs.Load() != 0 && clock.nowMs() > position>>positionTimeShift+siteTimeMarginMs {
		return nil
	}
	for {
		progress, _, err := t.askProgress(ctx, pb.SiteRule_SITE_RULE_ANY, 0, latest.span)
		if progress.GetNextVersion() > position {
			return nil
		}
		if err != nil {
			return err
		}
		behindMs := (position-progress.GetNextVersion())>>positionTimeShift + 1
		if !sleep(ctx, time.Duration(behindMs)*time.Millisecond) {
			return cannotFollow(ctx, "the clock of this site is too far behind that of the primary", nil)
		}
	}
}

// askProgress asks the first shard of a range which writes of a source site it has received. It also returns that shard's range.
func (t *Table) askProgress(ctx context.Context, rule pb.SiteRule, source uint32, span keys.Range) (*pb.SiteWritesResponse, keys.Range, error) {
	build := func(shard *route.Shard, request *pb.KvRequest) bool {
		ask := &pb.SiteWritesRequest{Range: rangeToWire(span.Intersect(shard.Range)), Sites: rule, SourceSite: source}
		request.Op = &pb.KvRequest_SiteWrites{SiteWrites: ask}
		return true
	}
	linearizable := &Table{live: t.live}
	result, err := linearizable.repeatable(ctx, call{key: span.Start, build: build}, nil, &rule)
	if err != nil {
		return nil, keys.Range{}, err
	}
	if result.response.GetSiteWrites() == nil {
		return nil, keys.Range{}, invalidResponse()
	}
	return result.response.GetSiteWrites(), result.shard.Range, nil
}
