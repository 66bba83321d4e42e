package undb

import (
	"context"
	"errors"
	"iter"
	"math"
	"time"

	"undb.io/sdk-go/internal/keys"
	"undb.io/sdk-go/internal/pb"
	"undb.io/sdk-go/internal/route"
)

const (
	// A position has the time in milliseconds above this many bits.
	positionTimeShift = 11
	// A watch waits this long for its start time, because the client's clock may be ahead of the stores' clocks.
	startWaitMax = 5 * time.Second
)

// EventType says what happened to a record.
type EventType string

// The types of events. An increment is reported as a put of the sum. EventSetExpiry has the new expiry and version, but no value.
const (
	EventPut       EventType = "put"
	EventDelete    EventType = "delete"
	EventExpire    EventType = "expire"
	EventSetExpiry EventType = "set_expiry"
)

// Event is one change of one record. Only a put has a value.
type Event struct {
	Type EventType
	Record
	// Position grows with every change of the key.
	Position uint64
	// Coalesced is set if earlier changes of the key may be missing, because the watcher was behind, because the change has
	// come through a link, or because several commands have shared a commit.
	Coalesced bool
}

// Time returns when the change was made.
func (e Event) Time() time.Time { return time.UnixMilli(int64(e.Position >> positionTimeShift)) }

// WatchOptions says what to watch, and from when. By default, a watch has the writes that begin after it has opened.
// Set at most one of FromStart, From and Cursor.
type WatchOptions struct {
	Span Span
	// FromStart begins with the current state of every record.
	FromStart bool
	// From begins with the changes made at or after this time. Watch waits for a time that is up to five seconds ahead, and
	// refuses a later one.
	From time.Time
	// Cursor continues a watch of the same span; see [Watcher.Cursor].
	Cursor string
}

// Watch opens a stream of changes, which follows splits, moves and failovers. The table needs spec.changes.
// The context bounds only this call. Close the watcher when you are done.
func (t *Table) Watch(ctx context.Context, options WatchOptions) (*Watcher, error) {
	routes := t.live.route.Load()
	bounds, err := options.Span.encode(routes.Hashed)
	switch {
	case err != nil:
		return nil, err
	case bounds.Empty():
		return nil, invalid("the span of a watch has no keys")
	case (options.Cursor != "" && (options.FromStart || !options.From.IsZero())) || (options.FromStart && !options.From.IsZero()):
		return nil, invalid("give only one of FromStart, From and Cursor")
	}
	saved := uniformPositions(bounds, 0)
	if options.Cursor != "" {
		if saved, err = decodeCursor(options.Cursor, t.live.client.ClusterID(), routes.TableID, bounds); err != nil {
			return nil, err
		}
	}
	type opening struct {
		wanted keys.Range
		parts  []*part
		err    error
	}
	var openings []*opening
	for _, shard := range routes.Overlapping(bounds) {
		openings = append(openings, &opening{wanted: bounds.Intersect(shard.Range)})
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	concurrently(openings, func(o *opening) {
		if o.parts, o.err = t.openParts(ctx, &options, saved.within(o.wanted)); o.err != nil {
			cancel(o.err)
		}
	})
	var parts []*part
	for _, o := range openings {
		if o.err != nil {
			// The first error has cancelled the others.
			if first := (*Error)(nil); errors.As(context.Cause(ctx), &first) {
				return nil, first
			}
			return nil, o.err
		}
		parts = append(parts, o.parts...)
	}
	return newWatcher(t, routes.TableID, parts), nil
}

// openParts sets the first positions of some keys, and checks that their shards can serve them.
func (t *Table) openParts(ctx context.Context, options *WatchOptions, saved positions) (parts []*part, err error) {
	for wanted := saved.bounds(); ; {
		shard, err := t.locateStart(ctx, wanted, options.From)
		if err != nil {
			return nil, err
		}
		if shard.stream.GetIsFull() && !t.live.client.changeCalls.isOpen(shard.header.GetStoreId()) {
			return nil, newError(pb.ErrorCode_SERVER_BUSY, "a store has too many clients that read changes; close some, or watch through a proxy")
		}
		first, err := options.firstPositions(saved.within(shard.bounds), shard.stream)
		if err != nil {
			return nil, err
		}
		parts = append(parts, &part{positions: first, shard: shard})
		if wanted.Start = shard.bounds.End; wanted.Start == wanted.End {
			return parts, nil
		}
	}
}

// locateStart finds the first shard of wanted, and waits until its clock has reached the start time.
func (t *Table) locateStart(ctx context.Context, wanted keys.Range, from time.Time) (*located, error) {
	for left := startWaitMax; ; {
		shard, err := t.locateChanges(ctx, wanted, true)
		if err != nil {
			return nil, err
		}
		ahead := from.Sub(time.UnixMilli(int64(shard.stream.GetClock() >> positionTimeShift)))
		if ahead < time.Millisecond {
			return shard, nil
		}
		if left -= ahead; left < 0 {
			return nil, invalid("the start time of a watch is %v in the future; start from now, or check this machine's clock", ahead.Round(time.Millisecond))
		}
		sleep(ctx, ahead)
	}
}

func (o *WatchOptions) firstPositions(first positions, stream *pb.ChangeBounds) (positions, error) {
	clock, fromMs := stream.GetClock(), uint64(max(o.From.UnixMilli(), 0))
	switch {
	case !o.From.IsZero():
		first = uniformPositions(first.bounds(), max(min(max(fromMs<<positionTimeShift, 1)-1, clock), 1))
	case !o.FromStart && o.Cursor == "":
		first = uniformPositions(first.bounds(), clock)
	}
	for _, span := range first.spans {
		if at := span.GetPosition(); at != 0 && (at < stream.GetFloor() || at > clock) {
			return first, cursorExpired(stream.GetFloor() >> positionTimeShift)
		}
	}
	return first, nil
}

func cursorExpired(floorMs uint64) error {
	return newError(pb.ErrorCode_CURSOR_EXPIRED, "changes are known only from %s on; discard what you have read, and watch again with FromStart",
		time.UnixMilli(int64(floorMs)+1).UTC().Format(time.RFC3339Nano))
}

// located is the leader that serves the changes of some keys.
type located struct {
	served
	bounds keys.Range
	stream *pb.ChangeBounds
}

// locateChanges finds the first shard of wanted. Shards begin to record changes a moment after their table was told to.
func (t *Table) locateChanges(ctx context.Context, wanted keys.Range, isOpening bool) (*located, error) {
	local := &Table{live: t.live, sites: pb.SiteRule_SITE_RULE_ANY}
	build := func(shard *route.Shard, request *pb.KvRequest) bool {
		request.Op = &pb.KvRequest_ChangeBounds{ChangeBounds: &pb.ChangeBoundsRequest{Range: rangeToWire(wanted.Intersect(shard.Range)), IsOpening: isOpening}}
		return true
	}
	var shard *located
	untracked := 0
	err := t.live.client.untilAvailable(ctx, func(ctx context.Context) error {
		result, err := local.repeatable(ctx, call{key: wanted.Start, build: build}, nil, &local.sites)
		if err != nil {
			return err
		}
		if stream := result.response.GetChangeBounds(); stream.GetIsTracked() {
			shard = &located{result, wanted.Intersect(result.shard.Range), stream}
			return nil
		}
		t.live.refresh()
		// Four pauses are long enough for the route to show that the table was changed just now.
		if untracked++; untracked > 4 && !t.live.route.Load().Tracked {
			return invalid("table %q does not record its changes; set `spec.changes: {}` in its Table and apply that", t.Name())
		}
		return unavailable("shard %d does not record changes yet", result.shard.ID)
	})
	return shard, err
}

// Events iterates over the changes, in order for each key, until the context ends or an error occurs. If the loop is left early,
// a later call continues with the next event.
func (w *Watcher) Events(ctx context.Context) iter.Seq2[Event, error] {
	return func(yield func(Event, error) bool) {
		for {
			if err := w.fill(ctx); err != nil {
				yield(Event{}, err)
				return
			}
			for len(w.unread) > 0 {
				event := w.unread[0]
				w.consume(1)
				if !yield(event, nil) {
					return
				}
			}
		}
	}
}

// Next waits for the next batch of changes. The batch is empty if only the cursor or the watermark has advanced.
// The end of the context loses nothing. Any other error is final.
func (w *Watcher) Next(ctx context.Context) ([]Event, error) {
	if err := w.fill(ctx); err != nil {
		return nil, err
	}
	events := w.unread
	w.consume(len(events))
	return events, nil
}

// Cursor returns a text from which a later watch, in any language, can resume. Save it after you have processed the returned
// events. In the middle of a batch of [Watcher.Events], it points to the start of that batch.
func (w *Watcher) Cursor() string {
	var all positions
	for p := w.first; p != nil; p = p.next {
		all.spans, all.end = append(all.spans, p.positions.spans...), p.positions.end
	}
	return encodeCursor(w.table.live.client.ClusterID(), w.tableID, all)
}

// Watermark returns a time such that every write acknowledged before it has been returned or superseded.
// It is the zero time until the watcher has caught up once.
func (w *Watcher) Watermark() time.Time {
	lowest := uint64(math.MaxInt64)
	for p := w.first; p != nil; p = p.next {
		lowest = min(lowest, p.resolvedMs)
	}
	if lowest == 0 {
		return time.Time{}
	}
	return time.UnixMilli(int64(lowest))
}

// Close ends the stream. It may be called from any goroutine.
func (w *Watcher) Close() error {
	w.cancel()
	return nil
}
