package route

import (
	"errors"
	"slices"
	"testing"

	"undb.io/sdk-go/internal/pb"
)

func shard(id uint64, start, end string, version uint64) *pb.Shard {
	replicas := []*pb.Replica{{ReplicaId: 1, StoreId: 11}, {ReplicaId: 2, StoreId: 12}}
	return &pb.Shard{ShardId: id, Range: &pb.KeyRange{Start: []byte(start), End: []byte(end)}, Epoch: &pb.Epoch{Version: version}, Replicas: replicas}
}

func led(shards ...*pb.Shard) (all []*pb.RouteShard) {
	for _, s := range shards {
		all = append(all, &pb.RouteShard{Shard: s, LeaderReplicaId: 1, Term: 1})
	}
	return all
}

func snapshot(version uint64, shards ...*pb.Shard) *pb.TableRoute {
	return &pb.TableRoute{TableId: 7, Partitioning: pb.Partitioning_PARTITIONING_RANGE, Version: &pb.RouteVersion{Version: version}, Shards: led(shards...)}
}

func delta(base uint64, gone []uint64, shards ...*pb.Shard) *pb.RouteDelta {
	return &pb.RouteDelta{TableId: 7, Base: &pb.RouteVersion{Version: base}, Next: &pb.RouteVersion{Version: base + 1}, Tombstones: gone, Upserts: led(shards...)}
}

func twoShards(t *testing.T) *Route {
	r, err := (*Route)(nil).WithSnapshot(snapshot(5, shard(2, "m", "", 1), shard(1, "", "m", 1)))
	wantShards(t, r, err, 1, 2)
	return r
}

func wantShards(t *testing.T, r *Route, err error, want ...uint64) {
	t.Helper()
	if err != nil || r == nil {
		t.Fatalf("the update was refused: %v", err)
	}
	if !slices.EqualFunc(r.Shards, want, func(s *Shard, id uint64) bool { return s.ID == id }) {
		t.Fatalf("the route has %d shards, want %v", len(r.Shards), want)
	}
}

func TestLocate(t *testing.T) {
	r := twoShards(t)
	got := []uint64{r.Locate("").ID, r.Locate("l").ID, r.Locate("m").ID, r.LocateBefore("m").ID, r.LocateBefore("m\x00").ID, r.LocateBefore("").ID}
	if want := []uint64{1, 1, 2, 1, 2, 2}; !slices.Equal(got, want) {
		t.Errorf("located %v, want %v", got, want)
	}
}

func TestBadUpdatesAreRefused(t *testing.T) {
	r := twoShards(t)
	for name, bad := range map[string]*pb.TableRoute{
		"empty":   snapshot(6),
		"gap":     snapshot(6, shard(1, "", "m", 1), shard(2, "n", "", 1)),
		"overlap": snapshot(6, shard(1, "", "", 1), shard(2, "", "", 1)),
		"short":   snapshot(6, shard(1, "", "m", 1)),
	} {
		if _, err := r.WithSnapshot(bad); !errors.Is(err, ErrInvalid) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if _, err := r.WithSnapshot(snapshot(4, shard(1, "", "", 1))); !errors.Is(err, ErrOlder) {
		t.Errorf("an older snapshot: %v", err)
	}
	if _, err := r.WithDelta(delta(6, nil)); !errors.Is(err, ErrBase) {
		t.Errorf("a delta for another base: %v", err)
	}
	if _, err := r.WithDelta(delta(5, []uint64{2})); !errors.Is(err, ErrInvalid) {
		t.Errorf("a delta that leaves a gap: %v", err)
	}
}

func TestWhatStoresTaughtOutlivesALaggingRouter(t *testing.T) {
	r := twoShards(t)
	r.Locate("a").LearnLeader(2, 9)
	if r.WithShards([]*pb.Shard{shard(2, "m", "t", 2)}) != nil {
		t.Fatal("half of a split leaves a gap")
	}
	r = r.WithShards([]*pb.Shard{shard(2, "m", "t", 2), shard(3, "t", "", 2)})
	wantShards(t, r, nil, 1, 2, 3)
	r, err := r.WithDelta(delta(5, nil, shard(1, "", "m", 1)))
	wantShards(t, r, err, 1, 2, 3)
	if store := r.Locate("a").LeaderStore(); store != 12 {
		t.Errorf("the leader went back to store %d", store)
	}
	r, err = r.WithDelta(delta(6, []uint64{2}, shard(1, "", "", 4)))
	wantShards(t, r, err, 1)
}
