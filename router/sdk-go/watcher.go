package undb

import (
	"context"

	"undb.io/sdk-go/internal/keys"
	"undb.io/sdk-go/internal/pb"
)

// These are a store's limits for one subscription.
const (
	subscriptionSpansMax    = 256
	subscriptionKeyBytesMax = 512 << 10
)

var eventTypes = map[pb.ChangeEvent_Kind]EventType{
	pb.ChangeEvent_KIND_PUT:        EventPut,
	pb.ChangeEvent_KIND_DELETE:     EventDelete,
	pb.ChangeEvent_KIND_EXPIRE:     EventExpire,
	pb.ChangeEvent_KIND_SET_EXPIRY: EventSetExpiry,
}

// Watcher is an open stream of changes. One goroutine at a time may use it. A watcher that is not read costs the stores no
// disk space, and does not delay other watchers.
type Watcher struct {
	table   *Table
	tableID uint64
	ctx     context.Context
	cancel  context.CancelFunc
	// Background goroutines only send steps. The goroutine that reads runs them, and owns all fields below.
	steps    chan func() error
	locating chan struct{}

	// Every key belongs to exactly one part, which is either being located or subscribed.
	first   *part
	feeds   map[uint64]*feed
	nextID  uint64
	failure error
	// The positions of a response count once its events have been read, so an interruption neither loses nor repeats one.
	unread  []Event
	advance func()
}

// part is some keys of one shard.
type part struct {
	positions  positions
	resolvedMs uint64
	failures   int
	shard      *located
	next       *part
}

// feed is the stream from one store.
type feed struct {
	store  uint64
	cancel context.CancelFunc
	parts  map[uint64]*part
	// stream is set, or stays nil after a failure, before opened is closed.
	opened chan struct{}
	stream *changeStream
}

func newWatcher(table *Table, tableID uint64, parts []*part) *Watcher {
	w := &Watcher{
		table: table, tableID: tableID, first: parts[0], feeds: map[uint64]*feed{},
		steps: make(chan func() error, 4), locating: make(chan struct{}, concurrentRequestsMax),
	}
	w.ctx, w.cancel = context.WithCancel(table.live.client.ctx)
	for i, p := range parts[1:] {
		parts[i].next = p
	}
	for _, p := range parts {
		w.subscribe(p)
	}
	return w
}

func (w *Watcher) post(step func() error) {
	select {
	case w.steps <- step:
	case <-w.ctx.Done():
	}
}

// fill runs steps until there is a response to read.
func (w *Watcher) fill(ctx context.Context) error {
	for w.failure == nil && w.advance == nil {
		select {
		case step := <-w.steps:
			if w.failure = step(); w.failure != nil {
				w.cancel()
			}
		case <-w.ctx.Done():
			w.failure = ErrClosed
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	if w.failure == nil && len(w.unread) == 0 {
		w.consume(0)
	}
	return w.failure
}

func (w *Watcher) consume(events int) {
	if w.unread = w.unread[events:]; len(w.unread) == 0 && w.advance != nil {
		w.advance()
		w.advance = nil
	}
}

// locate finds the leader of a part in the background, and then subscribes.
func (w *Watcher) locate(p *part) {
	wanted, failures := p.positions.bounds(), p.failures
	p.failures++
	go func() {
		if failures > 0 && !sleep(w.ctx, backoff(2*failures)) {
			return
		}
		w.locating <- struct{}{}
		shard, err := w.table.locateChanges(w.ctx, wanted, false)
		<-w.locating
		w.post(func() error {
			if isRetryable(err) {
				w.locate(p)
				return nil
			}
			if err == nil {
				p.shard = shard
				w.subscribe(p)
			}
			return err
		})
	}()
}

// subscribe asks for the keys of a part that its shard has. The rest becomes a part of its own.
func (w *Watcher) subscribe(p *part) {
	all, own := p.positions, p.positions.within(p.shard.bounds)
	for i, keyBytes := 1, 0; i < len(own.spans); i++ {
		if keyBytes += len(own.spans[i].GetStart()); i == subscriptionSpansMax || keyBytes > subscriptionKeyBytesMax {
			own = positions{own.spans[:i], own.start(i)}
		}
	}
	if p.positions = own; own.end != all.end {
		p.next = &part{positions: all.within(keys.Range{Start: own.end, End: all.end}), resolvedMs: p.resolvedMs, next: p.next}
		w.locate(p.next)
	}
	asked := p.shard.header
	header := &pb.Header{
		ClusterId: asked.GetClusterId(), Incarnation: asked.GetIncarnation(), RawRecords: &rawRecords,
		TableId: asked.GetTableId(), ShardId: asked.GetShardId(), Epoch: asked.GetEpoch(), StoreId: asked.GetStoreId(),
	}
	// The call may have been opened for another table.
	if held := w.table.live.client.login.held(w.table.Name()); held != nil {
		header.Ticket = held.signed
	}
	w.nextID++
	f, request := w.feed(header.GetStoreId(), p.shard.address), &pb.ChangesRequest{Id: w.nextID, Header: header, Positions: own.toWire()}
	f.parts[w.nextID] = p
	go func() {
		if <-f.opened; f.stream != nil {
			f.stream.send(request)
		}
	}()
}

func (w *Watcher) feed(store uint64, address string) *feed {
	if w.feeds[store] == nil {
		ctx, cancel := context.WithCancel(w.ctx)
		f := &feed{store: store, cancel: cancel, parts: map[uint64]*part{}, opened: make(chan struct{})}
		w.feeds[store] = f
		go func() {
			f.stream = w.table.openChangeStream(ctx, store, address)
			close(f.opened)
			for f.stream != nil {
				response := f.stream.receive(ctx)
				if response == nil {
					f.stream.close()
					break
				}
				w.post(func() error { return w.accept(f, response) })
			}
			w.post(func() error {
				w.disconnect(f)
				return nil
			})
		}()
	}
	return w.feeds[store]
}

func (w *Watcher) disconnect(f *feed) {
	f.cancel()
	if w.feeds[f.store] == f {
		delete(w.feeds, f.store)
	}
	for _, p := range f.parts {
		w.locate(p)
	}
	clear(f.parts)
}

func (w *Watcher) accept(f *feed, response *pb.ChangesResponse) error {
	// Stores keep serving a deleted table while it is retained.
	routes := w.table.live.route.Load()
	if w.table.live.gone.Load() || routes.TableID != w.tableID {
		return tableNotFound(w.table.Name())
	}
	p := f.parts[response.GetId()]
	if p == nil {
		return nil
	}
	if refusal := response.GetError(); refusal != nil {
		return w.endSubscription(f, response.GetId(), refusal)
	}
	after, ok := positionsOf(response.GetPositions())
	if !ok || after.bounds() != p.positions.bounds() {
		return invalidResponse()
	}
	events := make([]Event, 0, len(response.GetEvents()))
	for _, sent := range response.GetEvents() {
		if eventTypes[sent.GetKind()] == "" {
			return newError(pb.ErrorCode_NOT_SUPPORTED, "a store sent a kind of change that this client does not know; upgrade the client")
		}
		record, isValid := keyedRecord(routes.Hashed, sent.GetRecord())
		// The reader may have received a tagged key before the conversion, so it learns of that key's removal.
		isRemoval := sent.GetKind() == pb.ChangeEvent_KIND_DELETE || sent.GetKind() == pb.ChangeEvent_KIND_EXPIRE
		if isValid && (isRemoval || !w.table.isLeftOver(record.Key)) {
			events = append(events, Event{eventTypes[sent.GetKind()], record, sent.GetPosition(), response.GetCoalesced() || sent.GetSkipsStates()})
		}
	}
	w.unread, w.advance = events, func() {
		p.positions, p.resolvedMs, p.failures = after, max(p.resolvedMs, response.GetResolvedMs()), 0
	}
	return nil
}

func (w *Watcher) endSubscription(f *feed, id uint64, refusal *pb.Error) error {
	switch code := refusal.GetCode(); {
	case code == pb.ErrorCode_CURSOR_EXPIRED:
		return cursorExpired(refusal.GetWatermarkMs())
	case code == pb.ErrorCode_INVALID_ARGUMENT:
		return fromWire(refusal)
	// The call may have been opened with a ticket that is no longer valid.
	case code == pb.ErrorCode_UNAUTHENTICATED || code == pb.ErrorCode_PERMISSION_DENIED || len(f.parts) == 1:
		w.disconnect(f)
	default:
		w.locate(f.parts[id])
		delete(f.parts, id)
	}
	return nil
}
