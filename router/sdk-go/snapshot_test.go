package undb

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"testing"
	"time"

	"undb.io/sdk-go/internal/pb"
)

const scriptedViewID = 77

// snapshotStore is a scripted store with two shards that are split at "m".
type snapshotStore struct {
	scripted
	// openings are the answers to the next openings, and renewal is the answer to all renewals, if it is set.
	openings         []*pb.KvResponse
	renewal          *pb.KvResponse
	opened           []*pb.OpenSnapshot
	reads            []*pb.KvRequest
	renewals, closes int
}

func snapshotAnswer(answer *pb.SnapshotResponse) *pb.KvResponse {
	return &pb.KvResponse{Result: &pb.KvResponse_Snapshot{Snapshot: answer}}
}

func openingFailed(code pb.ErrorCode, shards ...*pb.Shard) *pb.KvResponse {
	return snapshotAnswer(&pb.SnapshotResponse{Failure: &pb.Error{Code: code, Shards: shards}})
}

func openSnapshotStore(t *testing.T, openings ...*pb.KvResponse) (*Client, *Table, *snapshotStore) {
	s := &snapshotStore{openings: openings}
	s.shards, s.handle = []*pb.Shard{scriptedShard(1, "", "m", 1), scriptedShard(2, "m", "", 1)}, s.respond
	table := s.open(t)
	return table.live.client, table, s
}

func (s *snapshotStore) respond(request *pb.KvRequest) *pb.KvResponse {
	switch action := request.GetSnapshot().GetAction().(type) {
	case *pb.SnapshotRequest_Open:
		if s.opened = append(s.opened, action.Open); len(s.opened) <= len(s.openings) {
			return s.openings[len(s.opened)-1]
		}
		stores := []*pb.StoreLocation{{StoreId: 1, Address: s.address}}
		return snapshotAnswer(&pb.SnapshotResponse{Id: &pb.SnapshotId{StoreId: 1}, ViewId: scriptedViewID, Shards: action.Open.GetShards(), Stores: stores})
	case *pb.SnapshotRequest_Renew:
		if s.renewals++; s.renewal != nil {
			return s.renewal
		}
	case *pb.SnapshotRequest_Close:
		s.closes++
	default:
		s.reads = append(s.reads, request)
		return refused(pb.ErrorCode_SNAPSHOT_EXPIRED)
	}
	return snapshotAnswer(&pb.SnapshotResponse{})
}

// await waits until a condition on the store holds, and collects garbage meanwhile.
func (s *snapshotStore) await(t *testing.T, what string, holds func() bool) {
	t.Helper()
	eventually(t, func(context.Context) error {
		runtime.GC()
		s.mu.Lock()
		defer s.mu.Unlock()
		if !holds() {
			return fmt.Errorf("still waiting for %s", what)
		}
		return nil
	})
}

func wantError(t *testing.T, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("got %v, want %v", err, want)
	}
}

func tableAt(t *testing.T, snapshot *Snapshot, table *Table) *SnapshotTable {
	t.Helper()
	pinned, err := snapshot.Table(table)
	check(t, err)
	return pinned
}

func TestAnOpeningIsRepeatedWithTheLatestRoute(t *testing.T) {
	split := []*pb.Shard{scriptedShard(2, "m", "t", 2), scriptedShard(3, "t", "", 2)}
	client, table, store := openSnapshotStore(t,
		refused(pb.ErrorCode_NOT_LEADER), openingFailed(pb.ErrorCode_SERVER_BUSY), openingFailed(pb.ErrorCode_EPOCH_NOT_MATCH, split...))
	snapshot, err := client.Snapshot(t.Context(), table, table)
	check(t, err)
	check(t, snapshot.Close())
	check(t, snapshot.Close())
	var attempts [][]int
	for _, opening := range store.opened {
		attempts = append(attempts, []int{int(opening.GetAttempt()), len(opening.GetShards())})
	}
	equal(t, attempts, [][]int{{0, 2}, {0, 2}, {1, 2}, {2, 3}})
	equal(t, store.closes, 1)
}

func TestAnOpeningStopsAtAFinalError(t *testing.T) {
	overQuota := openingFailed(pb.ErrorCode_QUOTA_EXCEEDED)
	overQuota.GetSnapshot().Failure.RetryAfterMs = 3_600_000
	for _, test := range []struct {
		answer *pb.KvResponse
		want   error
	}{
		{openingFailed(pb.ErrorCode_NOT_SUPPORTED), ErrNotSupported},
		{openingFailed(pb.ErrorCode_NOT_PRIMARY), ErrNotPrimary},
		{overQuota, ErrQuotaExceeded},
	} {
		client, table, _ := openSnapshotStore(t, test.answer)
		if _, err := client.Snapshot(t.Context(), table); !errors.Is(err, test.want) {
			t.Errorf("got %v, want %v", err, test.want)
		}
	}
	client, table, store := openSnapshotStore(t)
	_, foreign, _ := openSnapshotStore(t)
	for _, tables := range [][]*Table{nil, {nil}, {table, foreign}} {
		_, err := client.Snapshot(t.Context(), tables...)
		wantError(t, err, ErrInvalidArgument)
	}
	equal(t, len(store.opened), 0)
}

func TestASnapshotReadsItsOwnShardsAfterASplit(t *testing.T) {
	client, table, store := openSnapshotStore(t)
	snapshot, err := client.Snapshot(t.Context(), table)
	check(t, err)
	equal(t, table.live.learnShards([]*pb.Shard{scriptedShard(2, "m", "t", 2), scriptedShard(3, "t", "", 2)}), true)
	pinned := tableAt(t, snapshot, table.AnyStaleness())
	_, err = pinned.Get(t.Context(), K("z"))
	wantError(t, err, ErrSnapshotExpired)
	for _, err := range pinned.Scan(t.Context(), ScanOptions{Reverse: true}) {
		wantError(t, err, ErrSnapshotExpired)
	}
	// A store still answers after Close if another client shares the views, so the client must refuse.
	check(t, snapshot.Close())
	_, err = pinned.Get(t.Context(), K("z"))
	wantError(t, err, ErrSnapshotExpired)

	equal(t, len(store.reads), 2)
	get, scan := store.reads[0], store.reads[1]
	want := []any{2, pb.Consistency_PINNED, scriptedViewID}
	equal(t, []any{get.GetHeader().GetShardId(), get.GetGet().GetConsistency(), get.GetGet().GetMoment()}, want)
	equal(t, []any{scan.GetHeader().GetShardId(), scan.GetScan().GetConsistency(), scan.GetScan().GetMoment()}, want)
	equal(t, canJoinBatch(get), false)
}

func TestASnapshotIsRenewedOnlyWhileItCanBeRead(t *testing.T) {
	client, table, store := openSnapshotStore(t)
	open := func() *SnapshotTable {
		snapshot, err := client.openSnapshot(t.Context(), []*Table{table}, time.Millisecond)
		check(t, err)
		return tableAt(t, snapshot, table)
	}
	pinned, polls := open(), 0
	store.await(t, "renewals", func() bool { polls++; return polls > 2 && store.renewals > 2 })
	store.await(t, "a snapshot that its table keeps open", func() bool { return store.closes == 0 })
	runtime.KeepAlive(pinned)
	store.await(t, "the close of a leaked snapshot", func() bool { return store.closes == 1 })

	store.mu.Lock()
	store.renewal = refused(pb.ErrorCode_SNAPSHOT_EXPIRED)
	store.mu.Unlock()
	pinned = open()
	store.await(t, "the close of an expired snapshot", func() bool { return store.closes == 2 })
	runtime.KeepAlive(pinned)
}

func testSnapshot(t *testing.T, site *devSite) {
	const manifest = "{apiVersion: undb.io/v1alpha1, kind: Table, metadata: {name: ordered}, " +
		"spec: {replication: {factor: 1}, partitioning: {type: range, splitKeys: [m]}}}"
	site.run(t, manifest, "apply", "-f", "-")
	ctx, ordered := t.Context(), site.open(t, "ordered")
	client := ordered.live.client
	shipped, err := client.CreateTable(ctx, "shipped", TableOptions{Shards: 2, Replicas: 1})
	check(t, err)
	names := []string{"a", "n", "user:{z}"}
	putNames(t, ordered, names...)
	putNames(t, shipped, "s")
	snapshot, err := client.Snapshot(ctx, ordered, shipped)
	check(t, err)
	check(t, client.Transact(ctx, func(tx *Tx) error {
		return errors.Join(tx.Write(ordered, Delete(K("a")), Put(K("n"), nil), Put(K("b"), nil)), tx.Put(shipped, K("a"), nil))
	}))

	before := tableAt(t, snapshot, ordered)
	first, cursor := scannedNames(t, &before.table, ScanOptions{Limit: 1})
	rest, _ := scannedNames(t, &before.table, ScanOptions{Cursor: cursor, PageSize: 1})
	equal(t, append(first, rest...), names)
	records, err := tableAt(t, snapshot, shipped).GetMany(ctx, K("a"), K("s"))
	check(t, err)
	equal(t, []any{records[0] == nil, string(records[1].Value)}, []any{true, "s"})
	// Concurrent gets of other consistencies would share a batch.
	var readers sync.WaitGroup
	for i := range 100 {
		readers.Go(func() {
			name := names[i%len(names)]
			if record, err := before.Get(ctx, K(name)); err != nil || string(record.Value) != name {
				t.Errorf("key %s: got %v, %v", name, record, err)
			}
		})
	}
	readers.Wait()

	only, err := client.Snapshot(ctx, shipped)
	check(t, err)
	_, err = only.Table(ordered)
	wantError(t, err, ErrInvalidArgument)
	_, err = tableAt(t, only, shipped).Meta(ctx, K("a"))
	check(t, errors.Join(err, only.Close()))
	// This ends the snapshot at the store without the client's knowledge.
	check(t, snapshot.lease.release())
	_, err = before.Get(ctx, K("a"))
	wantError(t, err, ErrSnapshotExpired)
	check(t, snapshot.Close())
}

// snapshotValue reads a key in a new snapshot.
func snapshotValue(ctx context.Context, table *Table, key string) (string, error) {
	snapshot, err := table.live.client.Snapshot(ctx, table)
	if err != nil {
		return "", err
	}
	defer snapshot.Close()
	pinned, err := snapshot.Table(table)
	if err != nil {
		return "", err
	}
	record, err := pinned.Get(ctx, K(key))
	return string(record.Value), err
}

// testSnapshotsOfLinkedTables needs the tables "active" and "standby", whose primary is east.
func testSnapshotsOfLinkedTables(t *testing.T, east, west *devSite) {
	secondary := west.open(t, "active", east)
	for _, table := range []*Table{secondary, west.open(t, "standby"), west.open(t, "standby", east).AtThisSite()} {
		_, err := snapshotValue(t.Context(), table, "own")
		wantError(t, err, ErrNotPrimary)
	}
	standby := west.open(t, "standby", east)
	for written, read := range map[*Table]*Table{secondary: secondary.AtPrimary(), standby: standby} {
		put(t, written, "own", "1")
		value, err := snapshotValue(t.Context(), read, "own")
		check(t, err)
		equal(t, value, "1")
	}
}
