package undb

import (
	"context"
	"math"
	"time"

	"undb.io/sdk-go/internal/pb"
	"undb.io/sdk-go/internal/route"
)

// Table reads and writes the records of one table. It is safe for concurrent use. Its reads are linearizable by default.
type Table struct {
	live        *liveRoute
	consistency pb.Consistency
	stalenessMs uint32
	sites       pb.SiteRule
	// omitsVersions is set for a write whose caller does not get a version.
	omitsVersions bool
	// isConverter is set for the reads of records that are stored under a hash tag.
	isConverter bool
	// identity is set if the handle is pinned to one table.
	identity *tableIdentity
}

// Name returns the table's name.
func (t *Table) Name() string { return t.live.name }

// Stale returns the table with reads that any replica may serve, with data that is at most maxAge old. Writes are unchanged.
func (t *Table) Stale(maxAge time.Duration) *Table {
	stale := *t
	stale.consistency, stale.stalenessMs = pb.Consistency_BOUNDED_STALE, uint32(min(max(maxAge.Milliseconds(), 0), math.MaxUint32))
	return &stale
}

// AnyStaleness returns the table with reads that accept data of any age. They succeed even while a shard has no leader.
func (t *Table) AnyStaleness() *Table {
	stale := *t
	stale.consistency, stale.stalenessMs = pb.Consistency_ANY, 0
	return &stale
}

// AtPrimary returns the table with all calls served by its primary site. It matters only for an active-active table.
func (t *Table) AtPrimary() *Table {
	return t.at(pb.SiteRule_SITE_RULE_PRIMARY)
}

// AtThisSite returns the table with all calls served by the client's own site. A standby then answers reads too.
func (t *Table) AtThisSite() *Table {
	return t.at(pb.SiteRule_SITE_RULE_ANY)
}

func (t *Table) at(rule pb.SiteRule) *Table {
	moved := *t
	moved.sites = rule
	return &moved
}

func (t *Table) hashed() bool { return t.live.route.Load().Hashed }

// Get returns a record, or [ErrNotFound]. A Redis collection, or a Redis string that is stored in pages, is an [ErrWrongKind].
func (t *Table) Get(ctx context.Context, key Key) (Record, error) { return t.get(ctx, key, false) }

// Meta is like [Table.Get], but does not read the value.
func (t *Table) Meta(ctx context.Context, key Key) (Record, error) { return t.get(ctx, key, true) }

func (t *Table) get(ctx context.Context, key Key, noValue bool) (Record, error) {
	encoded, err := key.encode(t.hashed())
	if err != nil {
		return Record{}, err
	}
	found, err := t.getEncoded(ctx, []string{encoded}, noValue, false)
	if err != nil {
		return Record{}, err
	}
	if found.GetRecords()[0].GetRecord() == nil {
		return Record{}, ErrNotFound
	}
	record := recordOf(key, found.GetRecords()[0].GetRecord())
	if err := t.refuseRedisValues(&record); err != nil && !noValue {
		return Record{}, err
	}
	return record, nil
}

// getEncoded reads keys of one shard.
func (t *Table) getEncoded(ctx context.Context, encoded []string, noValue, wantsChecks bool) (*pb.GetResponse, error) {
	if t.isConverting() {
		return t.getBothForms(ctx, encoded, noValue, wantsChecks)
	}
	return t.getLiteral(ctx, encoded, noValue, wantsChecks)
}

func (t *Table) getLiteral(ctx context.Context, encoded []string, noValue, wantsChecks bool) (*pb.GetResponse, error) {
	get := &pb.GetRequest{Keys: make([][]byte, len(encoded)), NoValue: noValue, Consistency: t.consistency, StalenessMs: t.stalenessMs, Sites: t.sites}
	get.WantsChecks, get.Moment = wantsChecks, t.live.viewID()
	read := call{key: encoded[0]}
	for i, key := range encoded {
		get.Keys[i], read.bytes = []byte(key), read.bytes+len(key)
	}
	read.build = func(shard *route.Shard, request *pb.KvRequest) bool {
		request.Op = &pb.KvRequest_Get{Get: get}
		for _, key := range get.Keys {
			if !shard.Range.Contains(string(key)) {
				return false
			}
		}
		return true
	}
	result, err := t.repeatable(ctx, read, &footprint{keys: encoded}, &get.Sites)
	found := result.response.GetGet()
	if err == nil && len(found.GetRecords()) != len(encoded) {
		return nil, invalidResponse()
	}
	return found, err
}

// repeatable runs a call that needs no request id, at the site that must serve it. It updates rule if that must be the primary.
func (t *Table) repeatable(ctx context.Context, template call, f *footprint, rule *pb.SiteRule) (served, error) {
	template.identity, template.isConverter = t.identity, t.isConverter
	template.isStale = t.consistency != pb.Consistency_LINEARIZABLE
	template.deadline = t.live.client.deadline(ctx, time.Now())
	for asked := *rule; ; {
		c := template
		var result served
		var err error
		if c.live, err = t.chooseSite(ctx, f, rule, t.consistency, c.deadline); err == nil {
			c.started = time.Now()
			if result, err = c.run(ctx); err == nil {
				t.rememberWrite(c.live, f, result)
				return result, nil
			}
		}
		if err := t.awaitPrimary(ctx, err, rule, c.deadline); err != nil {
			if *rule != asked && f != nil && f.placement == eitherSite {
				err = explainRedirect(err)
			}
			return served{}, err
		}
	}
}

// Put writes a value. If a condition does not hold, it returns [ErrConditionFailed].
func (t *Table) Put(ctx context.Context, key Key, value []byte, options ...Option) (Result, error) {
	return t.writeOne(ctx, Put(key, value, options...))
}

// Delete removes a record. It is not an error if there is none; see [Result.Existed].
func (t *Table) Delete(ctx context.Context, key Key, options ...Option) (Result, error) {
	return t.writeOne(ctx, Delete(key, options...))
}

// Increment adds to a value that is a decimal integer, exactly once, and returns the sum.
func (t *Table) Increment(ctx context.Context, key Key, by int64, options ...Option) (int64, error) {
	counting := *t
	counting.omitsVersions = true
	result, err := counting.writeOne(ctx, Increment(key, by, options...))
	return result.Number, err
}

// SetExpiry changes when a record expires, as in SetExpiry(ctx, key, undb.TTL(time.Hour)). It returns [ErrNotFound] if there is
// no record.
func (t *Table) SetExpiry(ctx context.Context, key Key, options ...Option) error {
	result, err := t.writeOne(ctx, SetExpiry(key, options...))
	if err == nil && !result.Existed {
		return ErrNotFound
	}
	return err
}

func (t *Table) writeOne(ctx context.Context, mutation Mutation) (Result, error) {
	results, err := t.Write(ctx, mutation)
	if err != nil {
		return Result{}, err
	}
	return results[0], nil
}
