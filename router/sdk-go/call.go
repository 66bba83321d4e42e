package undb

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"undb.io/sdk-go/internal/pb"
	"undb.io/sdk-go/internal/route"
)

const (
	// While a shard elects a leader, every pause adds to the failover.
	leaderlessPauseMax = 200 * time.Millisecond
	// A split takes moments, and is waited for outside the retry budget.
	splitPause   = 10 * time.Millisecond
	splitWaitMax = time.Second
	// A refused write is not sent again in the last eighth of its time, or in this last part if that is shorter.
	lastAttemptTime = 500 * time.Millisecond
)

// errRegroup means that the keys of a request are no longer in one shard, and that nothing was changed.
var errRegroup = unavailable("the table's shards keep changing; try again")

// tooOldError means that the request id was refused for its time, and that no attempt was applied.
type tooOldError struct{ refusal *pb.Error }

func (e *tooOldError) Error() string { return e.refusal.GetMessage() }

// call is one request with all its attempts at one site (docs/reference/protocol.md).
//
// A write keeps its request id in every attempt. It ends as ambiguous exactly if an attempt may have been applied and no later
// answer has settled that. Each round asks a store at most once, and there is a pause between rounds.
type call struct {
	live              *liveRoute
	started, deadline time.Time
	// The request goes to the shard of this encoded key, or with before to the shard that has the keys just below it.
	key    string
	before bool
	// build sets the operation for a shard. It reports false if the shard does not have all keys.
	build   func(*route.Shard, *pb.KvRequest) bool
	bytes   int
	id      *pb.RequestId
	isStale bool
	// omitsVersions lets an increment share its commit with others of its key.
	omitsVersions bool
	// isCommit is set for a transaction, whose refusal can come from a shard that does not know the request id.
	isCommit bool
	// The holder of a turn bypasses the store's window, which may be full of writes that wait for that turn.
	holdsTurn   bool
	identity    *tableIdentity
	isConverter bool

	round, timeouts int
	asked           []uint64
	mayBeApplied    bool
	last            *failure
}

// served is the result of a call, and where it came from.
type served struct {
	response *pb.KvResponse
	shard    *route.Shard
	header   *pb.Header
	address  string
}

func (c *call) run(ctx context.Context) (served, error) {
	client, isHashed := c.live.client, c.live.route.Load().Hashed
	for now := c.started; ; now = time.Now() {
		if err := c.checkRunning(ctx, now); err != nil {
			return served{}, err
		}
		routes := c.live.route.Load()
		shown, err := c.ticketFor(ctx, routes)
		if err != nil {
			return served{}, c.stop(err)
		}
		if shown == nil && client.login != nil {
			continue
		}
		shard := routes.Locate(c.key)
		if c.before {
			shard = routes.LocateBefore(c.key)
		}
		request := &pb.KvRequest{}
		if !c.build(shard, request) {
			// Under a new id, a write that may have been applied would happen twice.
			return served{}, c.stop(errRegroup)
		}
		// A read is checked after its answer instead, because its refusal updates a route that is older than its cursor.
		if routes.Hashed != isHashed || (request.GetWrite() != nil && c.identity.confirm(c.live, routes, false) != nil) {
			return served{}, c.stop(tableReplaced(c.live.name))
		}
		store := c.pick(routes, shard)
		if store == 0 {
			c.nextRound(ctx, 0, leaderlessPauseMax)
			continue
		}
		request.Header = c.header(routes, shard, store)
		address := c.live.addressOf(routes, store)
		response, failed := c.attempt(ctx, request, address, shown, now)
		if failed == nil {
			if !c.isStale && store != shard.LeaderStore() {
				shard.ProveLeader(store)
			}
			client.budget.successes.Add(1)
			return served{response, shard, request.Header, address}, c.identity.confirm(c.live, routes, true)
		}
		if err := c.recover(ctx, failed, shard, store, shown); err != nil {
			return served{}, err
		}
	}
}

func (c *call) header(routes *route.Route, shard *route.Shard, store uint64) *pb.Header {
	found := c.live.client.discovery.Load()
	var access pb.KeyAccess
	if c.isConverter {
		access = pb.KeyAccess_KEY_ACCESS_CONVERTER
	}
	return &pb.Header{
		ClusterId: found.clusterID, Incarnation: max(found.incarnation, routes.Version.Incarnation),
		TableId: routes.TableID, ShardId: shard.ID, Epoch: shard.Epoch, StoreId: store, RequestId: c.id,
		OmitsVersions: c.omitsVersions, RawRecords: &rawRecords, KeyAccess: access,
	}
}

// isTooLate reports whether no further attempt may begin. One that the deadline cuts short would make a refused write ambiguous.
func (c *call) isTooLate(now time.Time) bool {
	if c.id != nil && !c.mayBeApplied && c.last != nil {
		now = now.Add(min(c.deadline.Sub(c.started)/8, lastAttemptTime))
	}
	return !now.Before(c.deadline)
}

func (c *call) checkRunning(ctx context.Context, now time.Time) error {
	switch {
	case c.live.client.ctx.Err() != nil:
		return c.stop(ErrClosed)
	case c.live.snapshot != nil && c.live.snapshot.lease.isClosed.Load():
		return snapshotExpired("the snapshot was closed")
	case ctx.Err() == nil && c.isTooLate(now) && c.last != nil && c.last.refusal.GetCode() == pb.ErrorCode_QUOTA_EXCEEDED:
		return c.stop(fromWire(c.last.refusal))
	case ctx.Err() != nil || c.isTooLate(now):
		return c.stop(expired(cmp.Or(ctx.Err(), context.DeadlineExceeded), c.last.String()))
	case c.live.gone.Load():
		// The table may have been created again.
		if c.live.refresh().wait(ctx, c.deadline, "the router") != nil || c.live.gone.Load() {
			return c.stop(tableNotFound(c.live.name))
		}
	}
	return nil
}

// ticketFor returns the user's ticket for the next attempt. It returns nil after a pause if none can be had yet.
func (c *call) ticketFor(ctx context.Context, routes *route.Route) (*ticket, error) {
	held := c.live.client.login.held(c.live.name)
	if c.live.client.login == nil || (held != nil && held.says.GetTableId() == routes.TableID) {
		return held, nil
	}
	renewed, err := c.renew(ctx, held)
	if err != nil || (renewed != nil && renewed.says.GetTableId() == routes.TableID) {
		return renewed, err
	}
	if renewed != nil && c.live.snapshot != nil {
		return nil, snapshotExpired("table %q was deleted and created again since the snapshot was opened", c.live.name)
	}
	c.live.refresh()
	c.nextRound(ctx, 20*time.Millisecond, backoffMax)
	return nil, nil
}

// renew returns nil, and no error, if the access service cannot be reached.
func (c *call) renew(ctx context.Context, refused *ticket) (*ticket, error) {
	renewed, err := c.live.client.login.ticket(ctx, c.deadline, c.live.name, refused)
	if isRetryable(err) {
		c.last = &failure{reason: "a new signed access token is needed: " + err.Error()}
		return nil, nil
	}
	return renewed, err
}

// pick returns the store for the next attempt, or 0 if the round is over.
func (c *call) pick(routes *route.Route, shard *route.Shard) uint64 {
	client := c.live.client
	usable := func(store uint64) bool {
		return store != 0 && !slices.Contains(c.asked, store) && !client.avoids(store)
	}
	if c.isStale && c.last == nil {
		inZone := func(store uint64) bool { return usable(store) && routes.Stores[store].GetZone() == client.config.Zone }
		if store := cmp.Or(shard.AnyVoter(inZone), shard.AnyVoter(usable)); store != 0 {
			return store
		}
	}
	if leader := shard.LeaderStore(); usable(leader) {
		return leader
	}
	if store := shard.AnyVoter(usable); store != 0 || len(c.asked) > 0 {
		return store
	}
	// No store seems to answer, but asking one is better than asking none.
	return shard.AnyVoter(func(uint64) bool { return true })
}

func (c *call) attempt(ctx context.Context, request *pb.KvRequest, address string, shown *ticket, now time.Time) (*pb.KvResponse, *failure) {
	if address == "" {
		c.live.refresh()
		return nil, &failure{reason: "a store has no known address"}
	}
	session := c.live.client.session(request.GetHeader().GetStoreId(), address)
	timeout := attemptTimeout(c.bytes, c.timeouts)
	if (request.GetWrite() != nil || c.isCommit) && !c.holdsTurn && c.bytes <= smallBytesMax {
		return session.write(ctx, request, shown, c.bytes, c.started, now, c.deadline, timeout)
	}
	return session.call(ctx, request, shown, c.bytes, now, c.deadline, timeout)
}

// recover prepares the next attempt, or returns the error that ends the call.
func (c *call) recover(ctx context.Context, failed *failure, shard *route.Shard, store uint64, shown *ticket) error {
	refusal, code := failed.refusal, failed.refusal.GetCode()
	if code == pb.ErrorCode_TOO_OLD && !c.mayBeApplied {
		return &tooOldError{refusal}
	}
	c.mayBeApplied = c.mayBeApplied || (c.id != nil && (failed.sent || mayBeApplied(code)))
	c.last = failed
	if failed.timedOut {
		c.timeouts++
	}
	if shown != nil && (refusal.GetLogInAgain() || code == pb.ErrorCode_PERMISSION_DENIED) {
		return c.recoverTicket(ctx, refusal, shown)
	}
	wait := time.Duration(refusal.GetRetryAfterMs()) * time.Millisecond
	switch {
	case failed.isFinal:
		return c.stop(newError(pb.ErrorCode_SERVER_BUSY, "%s; try again later", failed.reason))
	case failed.isThrottled:
		c.asked = nil
	case failed.isSlow:
		c.nextRound(ctx, 0, backoffMax)
	case refusal == nil, code == pb.ErrorCode_UNAVAILABLE:
		c.asked = append(c.asked, store)
	case code == pb.ErrorCode_NOT_LEADER:
		if refusal.GetLeaderReplicaId() != 0 {
			shard.LearnLeader(refusal.GetLeaderReplicaId(), refusal.GetTerm())
		}
		c.asked = append(c.asked, store)
	case code == pb.ErrorCode_EPOCH_NOT_MATCH && c.live.learnShards(refusal.GetShards()):
		c.asked = nil
	case code >= pb.ErrorCode_EPOCH_NOT_MATCH && code <= pb.ErrorCode_FENCED:
		c.asked = append(c.asked, store)
		// Without a router, the other replicas may still serve the call.
		_ = c.live.refresh().wait(ctx, earlier(c.deadline, time.Now().Add(time.Second)), "the router")
	case code == pb.ErrorCode_SPLITTING && time.Since(c.started) < splitWaitMax:
		c.pause(ctx, splitPause)
	case code == pb.ErrorCode_QUOTA_EXCEEDED && wait > 0:
		if c.isTooLate(time.Now().Add(wait)) {
			return c.stop(fromWire(refusal))
		}
		c.pause(ctx, wait)
	case code >= pb.ErrorCode_SERVER_BUSY && code <= pb.ErrorCode_DEADLINE_EXCEEDED:
		c.nextRound(ctx, wait, backoffMax)
	default:
		return c.stop(fromWire(refusal))
	}
	return nil
}

// recoverTicket handles a store that has refused a ticket, and so has done nothing.
func (c *call) recoverTicket(ctx context.Context, refusal *pb.Error, shown *ticket) error {
	renewed, err := c.renew(ctx, shown)
	switch {
	case err != nil:
		return c.stop(err)
	case !refusal.GetLogInAgain() && (renewed == nil || renewed.hasRightsOf(shown)):
		return c.stop(fromWire(refusal))
	case renewed == nil || renewed == shown:
		c.nextRound(ctx, 20*time.Millisecond, backoffMax)
	}
	return nil
}

func (c *call) nextRound(ctx context.Context, shortest, longest time.Duration) {
	// If stores were asked in vain, the route may be out of date. A store that is only busy was the right one.
	if len(c.asked) > 0 {
		c.live.refresh()
	}
	planned := max(jittered(2*time.Millisecond, longest, c.round), shortest)
	c.round++
	c.pause(ctx, c.live.client.budget.pace(planned))
}

func (c *call) pause(ctx context.Context, duration time.Duration) {
	c.asked = nil
	sleep(ctx, min(duration, time.Until(c.deadline)))
}

// stop returns the error that ends the call. A refusal of one attempt says nothing about an earlier one without an answer,
// unless the shard has looked up the request id before it refused.
func (c *call) stop(err error) error {
	settling := []pb.ErrorCode{pb.ErrorCode_WRONG_KIND, pb.ErrorCode_NOT_AN_INTEGER, pb.ErrorCode_OVERFLOW, pb.ErrorCode_NOT_PRIMARY}
	if !c.mayBeApplied || errors.Is(err, ErrAmbiguous) || (!c.isCommit && slices.Contains(settling, codeOf(err))) {
		return err
	}
	ambiguous := newError(pb.ErrorCode_AMBIGUOUS, "the write may have been applied: an attempt got no answer; then: %v", err)
	ambiguous.cause = errors.Unwrap(err)
	return ambiguous
}
