// Package route says which shard has a key, and which store leads it. It does no I/O.
//
// A Route is immutable, except for the leaders of its shards. Its shards cover all keys, without gaps or overlaps. An update that
// would break this, or that is older than the route, is refused, so the last good route stays in use.
package route

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"sort"

	"undb.io/sdk-go/internal/keys"
	"undb.io/sdk-go/internal/pb"
)

// The reasons why an update is refused.
var (
	ErrOlder   = errors.New("the route is older than the known one")
	ErrBase    = errors.New("the delta is for another version of the route")
	ErrInvalid = errors.New("the route has a gap, an overlap or an unknown partitioning")
)

// Version orders the routes of a table.
type Version struct {
	Incarnation uint32
	Number      uint64
}

// VersionOf converts a version from the wire.
func VersionOf(v *pb.RouteVersion) Version {
	return Version{v.GetIncarnation(), v.GetVersion()}
}

// Compare returns -1, 0 or 1, as cmp.Compare does.
func (v Version) Compare(other Version) int {
	return cmp.Or(cmp.Compare(v.Incarnation, other.Incarnation), cmp.Compare(v.Number, other.Number))
}

// Route is what a client knows of one table.
type Route struct {
	TableID uint64
	Version Version
	Digest  uint64
	Hashed  bool
	Tracked bool
	Link    *pb.LinkRole
	Stores  map[uint64]*pb.RouteStore
	// HashTags is set while Redis and HTTP store a key that has a hash tag under that tag.
	HashTags bool
	// IsConverting is set while such keys are being moved to their names.
	IsConverting bool
	// ExpectsTaggedKeys is set while some may remain.
	ExpectsTaggedKeys bool
	// HadHashTags is set once that conversion has begun.
	HadHashTags bool
	// Shards are the router's shards in key order, with those replaced that stores have reported as newer.
	Shards []*Shard

	// Deltas apply to the router's own shards.
	fromRouter []*Shard
	fromStores []*Shard
}

// WithSnapshot returns the route after a snapshot. The receiver is nil for the first one.
func (r *Route) WithSnapshot(snapshot *pb.TableRoute) (*Route, error) {
	next := &Route{
		TableID: snapshot.GetTableId(),
		Version: VersionOf(snapshot.GetVersion()),
		Digest:  snapshot.GetDigest(),
		Hashed:  snapshot.GetPartitioning() == pb.Partitioning_PARTITIONING_HASH,
		Tracked: snapshot.GetIsTracked(),
		Link:    snapshot.GetLink(),
		Stores:  map[uint64]*pb.RouteStore{},

		HashTags:          snapshot.GetHashTags(),
		IsConverting:      snapshot.GetKeyConversion() != 0,
		ExpectsTaggedKeys: snapshot.GetExpectsTaggedKeys(),
		HadHashTags:       snapshot.GetKeyFenceMs() != 0,
	}
	if !next.Hashed && snapshot.GetPartitioning() != pb.Partitioning_PARTITIONING_RANGE {
		return nil, ErrInvalid
	}
	if r != nil && next.Version.Compare(r.Version) < 0 {
		return nil, ErrOlder
	}
	if r != nil && (r.TableID != next.TableID || r.Version.Incarnation != next.Version.Incarnation) {
		r = nil
	}
	return next.complete(r, nil, snapshot.GetShards(), snapshot.GetStores())
}

// WithDelta returns the route after a delta.
func (r *Route) WithDelta(delta *pb.RouteDelta) (*Route, error) {
	next := *r
	next.Version, next.Digest, next.Stores = VersionOf(delta.GetNext()), delta.GetDigest(), maps.Clone(r.Stores)
	if next.Version.Compare(r.Version) <= 0 {
		return nil, ErrOlder
	}
	if VersionOf(delta.GetBase()) != r.Version || delta.GetTableId() != r.TableID {
		return nil, ErrBase
	}
	replaced := map[uint64]bool{}
	for _, id := range delta.GetTombstones() {
		replaced[id] = true
	}
	for _, shard := range delta.GetUpserts() {
		replaced[shard.GetShard().GetShardId()] = true
	}
	kept := slices.DeleteFunc(slices.Clone(r.fromRouter), func(s *Shard) bool { return replaced[s.ID] })
	return next.complete(r, kept, delta.GetUpserts(), delta.GetStores())
}

// complete adds shards and stores, and keeps what the previous route has learned from stores if that is still newer.
func (r *Route) complete(previous *Route, shards []*Shard, added []*pb.RouteShard, stores []*pb.RouteStore) (*Route, error) {
	for _, store := range stores {
		r.Stores[store.GetStoreId()] = store
	}
	for _, sent := range added {
		shard := newShard(sent.GetShard())
		previous.passLeader(shard)
		shard.LearnLeader(sent.GetLeaderReplicaId(), sent.GetTerm())
		shards = append(shards, shard)
	}
	if !order(shards) {
		return nil, ErrInvalid
	}
	r.Shards, r.fromRouter, r.fromStores = shards, shards, nil
	if previous != nil {
		if merged := r.overlay(previous.fromStores); merged != nil {
			return merged, nil
		}
	}
	return r, nil
}

// WithShards returns the route with the shards that a store has reported, or nil if they are not news.
func (r *Route) WithShards(reported []*pb.Shard) *Route {
	var shards []*Shard
	for _, sent := range reported {
		if sent.GetTableId() == r.TableID || sent.GetTableId() == 0 {
			shard := newShard(sent)
			r.passLeader(shard)
			shards = append(shards, shard)
		}
	}
	return r.overlay(shards)
}

// OfViews returns the route to the table's views in a snapshot. Each shard has one replica, at the store that has its view. The
// route has no link, because a snapshot stays at its site.
func (r *Route) OfViews(opened *pb.SnapshotResponse) (*Route, error) {
	views := &Route{TableID: r.TableID, Version: r.Version, Hashed: r.Hashed, IsConverting: r.IsConverting, Stores: map[uint64]*pb.RouteStore{}}
	for _, store := range opened.GetStores() {
		views.Stores[store.GetStoreId()] = &pb.RouteStore{StoreId: store.GetStoreId(), Address: store.GetAddress()}
	}
	for _, view := range opened.GetShards() {
		if at := view.GetAddress(); at.GetTableId() == r.TableID && len(at.GetStoreIds()) > 0 {
			replicas := []*pb.Replica{{ReplicaId: 1, StoreId: at.GetStoreIds()[0]}}
			views.Shards = append(views.Shards, newShard(&pb.Shard{ShardId: at.GetShardId(), Range: view.GetRange(), Epoch: at.GetEpoch(), Replicas: replicas}))
		}
	}
	if !order(views.Shards) {
		return nil, ErrInvalid
	}
	return views, nil
}

func (r *Route) passLeader(shard *Shard) {
	if r == nil {
		return
	}
	if known := r.Locate(shard.Range.Start); known.ID == shard.ID {
		shard.leader.Store(known.leader.Load())
	}
}

// overlay replaces the shards that newer ones overlap. It returns nil if none is newer, or if a gap would remain.
func (r *Route) overlay(reported []*Shard) *Route {
	var news []*Shard
	replaced := map[*Shard]bool{}
	for _, shard := range reported {
		known := r.Overlapping(shard.Range)
		if !slices.ContainsFunc(known, func(old *Shard) bool { return !shard.supersedes(old) }) {
			news = append(news, shard)
			for _, old := range known {
				replaced[old] = true
			}
		}
	}
	if len(news) == 0 {
		return nil
	}
	withNews := func(shards []*Shard) []*Shard {
		return append(slices.DeleteFunc(slices.Clone(shards), func(s *Shard) bool { return replaced[s] }), news...)
	}
	next := *r
	next.Shards, next.fromStores = withNews(r.Shards), withNews(r.fromStores)
	if !order(next.Shards) {
		return nil
	}
	return &next
}

// order sorts shards, and reports whether they cover every key exactly once.
func order(shards []*Shard) bool {
	slices.SortFunc(shards, func(a, b *Shard) int { return cmp.Compare(a.Range.Start, b.Range.Start) })
	end := ""
	for i, shard := range shards {
		if shard.Range.Start != end || shard.Range.Empty() || (i > 0 && end == "") {
			return false
		}
		end = shard.Range.End
	}
	return len(shards) > 0 && end == ""
}

func (r *Route) index(key string) int {
	return sort.Search(len(r.Shards), func(i int) bool { return r.Shards[i].Range.Start > key }) - 1
}

func (r *Route) indexBefore(end string) int {
	return sort.Search(len(r.Shards), func(i int) bool { return end != "" && r.Shards[i].Range.Start >= end }) - 1
}

// Locate returns the shard that has key.
func (r *Route) Locate(key string) *Shard {
	return r.Shards[r.index(key)]
}

// LocateBefore returns the shard with the last keys before end, or the last shard if end is empty.
func (r *Route) LocateBefore(end string) *Shard {
	return r.Shards[r.indexBefore(end)]
}

// Overlapping returns the shards that have keys of a range.
func (r *Route) Overlapping(of keys.Range) []*Shard {
	if of.Empty() {
		return nil
	}
	return r.Shards[r.index(of.Start) : r.indexBefore(of.End)+1]
}
