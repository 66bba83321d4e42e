package undb

import (
	"errors"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"undb.io/sdk-go/internal/keys"
	"undb.io/sdk-go/internal/pb"
	"undb.io/sdk-go/internal/route"
)

// txStore is a scripted store with two shards that are split at "m". The keys a, c, n and z have the value 1.
type txStore struct {
	scripted
	// answers are for the next commits. nil ends the stream.
	answers     []*pb.KvResponse
	verdicts    []pb.ValidateResponse_Verdict
	commits     []*pb.KvRequest
	validations int
	turns       []*pb.TurnRequest
}

func outcome(o pb.CommitResponse_Outcome) *pb.KvResponse {
	return &pb.KvResponse{Result: &pb.KvResponse_Commit{Commit: &pb.CommitResponse{Outcome: o}}}
}

func partFailed(code pb.ErrorCode, shards ...*pb.Shard) *pb.KvResponse {
	response := outcome(pb.CommitResponse_PART_FAILED)
	response.GetCommit().Part, response.GetCommit().PartError = 1, &pb.Error{Code: code, Shards: shards}
	return response
}

func refused(code pb.ErrorCode) *pb.KvResponse {
	return &pb.KvResponse{Result: &pb.KvResponse_Error{Error: &pb.Error{Code: code}}}
}

func committed() *pb.KvResponse { return outcome(pb.CommitResponse_COMMITTED) }

func openTxStore(t *testing.T, answers ...*pb.KvResponse) (*Client, *Table, *txStore) {
	s := &txStore{answers: answers}
	s.shards, s.handle = []*pb.Shard{scriptedShard(1, "", "m", 1), scriptedShard(2, "m", "", 1)}, s.respond
	table := s.open(t)
	return table.live.client, table, s
}

// locked runs f while the store answers nothing.
func (s *txStore) locked(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

func (s *txStore) respond(request *pb.KvRequest) *pb.KvResponse {
	var stored []*pb.Record
	for _, name := range []string{"a", "c", "n", "z"} {
		stored = append(stored, &pb.Record{Key: []byte(keys.Encode(false, name, "")), Value: []byte("1"), Version: 7})
	}
	switch op := request.GetOp().(type) {
	case *pb.KvRequest_Get:
		found := &pb.GetResponse{}
		for _, key := range op.Get.GetKeys() {
			one := &pb.MaybeRecord{}
			if i := slices.IndexFunc(stored, func(r *pb.Record) bool { return string(r.GetKey()) == string(key) }); i >= 0 {
				one.Record = stored[i]
			}
			if found.Records = append(found.Records, one); op.Get.GetWantsChecks() {
				found.Checks = append(found.Checks, &pb.Check{Position: one.GetRecord().GetVersion()})
			}
		}
		return &pb.KvResponse{Result: &pb.KvResponse_Get{Get: found}}
	case *pb.KvRequest_Scan:
		return &pb.KvResponse{Result: &pb.KvResponse_Scan{Scan: scanOf(stored, op.Scan)}}
	case *pb.KvRequest_Validate:
		verdict := s.verdicts[s.validations]
		s.validations++
		return &pb.KvResponse{Result: &pb.KvResponse_Validate{Validate: &pb.ValidateResponse{Verdict: verdict}}}
	case *pb.KvRequest_Turn:
		s.turns = append(s.turns, op.Turn)
		return &pb.KvResponse{Result: &pb.KvResponse_Turn{Turn: &pb.TurnResponse{State: pb.TurnResponse_HELD, LeaseMs: 60_000}}}
	}
	s.commits = append(s.commits, request)
	return s.answers[len(s.commits)-1]
}

func scanOf(stored []*pb.Record, scan *pb.ScanRequest) *pb.ScanResponse {
	span := keys.Range{Start: string(scan.GetRange().GetStart()), End: string(scan.GetRange().GetEnd())}
	page := &pb.ScanResponse{Check: &pb.Check{Start: scan.GetRange().GetStart(), End: scan.GetRange().GetEnd()}}
	page.Records = slices.DeleteFunc(stored, func(r *pb.Record) bool { return !span.Contains(string(r.GetKey())) })
	if scan.GetReverse() {
		slices.Reverse(page.Records)
	}
	if limit := int(scan.GetLimit()); len(page.Records) > limit {
		if scan.GetReverse() {
			page.Next = page.Records[limit-1].GetKey()
			page.Check.Start = page.Next
		} else {
			page.Next = page.Records[limit].GetKey()
			page.Check.End = page.Next
		}
		page.Records = page.Records[:limit]
	}
	return page
}

func TestCommitRetryRules(t *testing.T) {
	type answers = []*pb.KvResponse
	conflict := func() *pb.KvResponse { return outcome(pb.CommitResponse_CONFLICT) }
	split := partFailed(pb.ErrorCode_EPOCH_NOT_MATCH, scriptedShard(2, "m", "t", 2), scriptedShard(3, "t", "", 2))
	for name, test := range map[string]struct {
		answers          answers
		want             error
		runs, ids, parts int
	}{
		"a lost answer and a split keep the id":     {answers{nil, split, refused(pb.ErrorCode_AMBIGUOUS), committed()}, nil, 1, 1, 3},
		"a conflict settles a lost answer":          {answers{nil, conflict(), committed()}, nil, 2, 2, 2},
		"a part's refusal does not":                 {answers{nil, partFailed(pb.ErrorCode_OVERFLOW)}, ErrAmbiguous, 1, 1, 2},
		"a forgotten id stays ambiguous":            {answers{nil, refused(pb.ErrorCode_TOO_OLD)}, ErrAmbiguous, 1, 1, 2},
		"an id that was too old at once is new":     {answers{refused(pb.ErrorCode_TOO_OLD), committed()}, nil, 1, 2, 2},
		"a part's timeout leaves no doubt":          {answers{partFailed(pb.ErrorCode_DEADLINE_EXCEEDED), partFailed(pb.ErrorCode_OVERFLOW)}, ErrOverflow, 1, 1, 2},
		"a lock and an election are waited through": {answers{partFailed(pb.ErrorCode_SERVER_BUSY), partFailed(pb.ErrorCode_NOT_LEADER), committed()}, nil, 1, 1, 2},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			client, table, store := openTxStore(t, test.answers...)
			runs := 0
			err := client.Transact(t.Context(), func(tx *Tx) error {
				runs++
				return tx.Write(table, Increment(K("z"), 1), Increment(K("n"), 1), Increment(K("a"), 1))
			})
			store.mu.Lock()
			defer store.mu.Unlock()
			ids := map[string]bool{}
			for _, request := range store.commits {
				if ids[request.GetHeader().GetRequestId().String()] = true; request.GetHeader().GetShardId() != 1 {
					t.Errorf("an attempt went to shard %d", request.GetHeader().GetShardId())
				}
			}
			parts := len(store.commits[len(store.commits)-1].GetCommit().GetParts())
			if !errors.Is(err, test.want) || runs != test.runs || len(ids) != test.ids || parts != test.parts {
				t.Errorf("got %v after %d runs, with %d ids and %d parts", err, runs, len(ids), parts)
			}
		})
	}
}

func TestRepeatedConflictsTakeTurnsAndKeepTheAge(t *testing.T) {
	client, table, store := openTxStore(t, outcome(pb.CommitResponse_CONFLICT), outcome(pb.CommitResponse_CONFLICT), committed())
	err := client.Transact(t.Context(), func(tx *Tx) error {
		record, err := tx.Get(t.Context(), table, K("a"))
		return errors.Join(err, tx.Put(table, K("z"), record.Value))
	})
	store.mu.Lock()
	defer store.mu.Unlock()
	if err != nil || len(store.turns) < 2 || !store.turns[0].GetIsShared() || store.turns[1].GetIsShared() {
		t.Fatalf("got %v after the turns %v", err, store.turns)
	}
	for i, request := range store.commits {
		sent := request.GetCommit()
		if sent.GetBeganMs() != store.commits[0].GetCommit().GetBeganMs() || (sent.GetParts()[1].GetTurn() != 0) != (i == 2) {
			t.Errorf("commit %d is %v", i, sent)
		}
	}
}

func TestReadsAreValidatedBeforeAResultIsReported(t *testing.T) {
	const changed, unchanged, unknown = pb.ValidateResponse_CHANGED, pb.ValidateResponse_UNCHANGED, pb.ValidateResponse_UNKNOWN
	type verdicts = []pb.ValidateResponse_Verdict
	own := errors.New("the application's error")
	for name, test := range map[string]struct {
		second        string
		verdicts      verdicts
		runs, commits int
	}{
		"one request needs no validation": {"c", nil, 1, 0},
		"a change runs it again":          {"z", verdicts{changed, unknown, unchanged, unchanged}, 2, 0},
		"an unknown verdict commits":      {"z", verdicts{unknown, unchanged}, 1, 1},
	} {
		client, table, store := openTxStore(t, committed())
		store.locked(func() { store.verdicts = test.verdicts })
		runs := 0
		err := client.Transact(t.Context(), func(tx *Tx) error {
			runs++
			_, err := tx.GetMany(t.Context(), table, K("a"), K(test.second))
			return errors.Join(err, tx.Delete(table, K("a")), own)
		})
		store.locked(func() {
			writes := slices.ContainsFunc(store.commits, func(r *pb.KvRequest) bool { return len(r.GetCommit().GetParts()[0].GetMutations()) > 0 })
			if !errors.Is(err, own) || writes || runs != test.runs || store.validations != len(test.verdicts) || len(store.commits) != test.commits {
				t.Errorf("%s: got %v after %d runs, %d validations and the commits %v", name, err, runs, store.validations, store.commits)
			}
		})
	}
}

func TestATransactionReadsItsOwnWrites(t *testing.T) {
	client, table, store := openTxStore(t, committed(), committed())
	expect := func(tx *Tx, options ScanOptions, limit int, want string) {
		records, err := tx.Scan(t.Context(), table, options, limit)
		var got []string
		for _, record := range records {
			got = append(got, record.Key.Hash+string(record.Value))
		}
		if err != nil || strings.Join(got, " ") != want {
			t.Errorf("got %v and %v, want %s", got, err, want)
		}
	}
	err := client.Transact(t.Context(), func(tx *Tx) error {
		buffer := []byte("2")
		err := tx.Write(table, Delete(K("a")), Put(K("b"), buffer), Increment(K("n"), 4), SetExpiry(K("z"), ExpireAt(time.UnixMilli(1))))
		buffer[0] = 'x'
		expect(tx, ScanOptions{}, 9, "b2 c1 n5")
		expect(tx, ScanOptions{Reverse: true, PageSize: 1}, 2, "n5 c1")
		err = errors.Join(err, tx.Write(table, Increment(K("c"), math.MaxInt64)))
		if _, err := tx.Get(t.Context(), table, K("c")); !errors.Is(err, ErrOverflow) {
			t.Errorf("a sum that is out of range: %v", err)
		}
		return err
	})
	err = errors.Join(err, client.Transact(t.Context(), func(tx *Tx) error {
		expect(tx, ScanOptions{}, 1, "a1")
		return tx.Delete(table, K("a"))
	}))
	store.mu.Lock()
	defer store.mu.Unlock()
	if parts := store.commits[1].GetCommit().GetParts(); err != nil || len(parts) != 1 || parts[0].GetChecks()[0].GetEnd()[0] != 'c' {
		t.Errorf("got %v; the scan must check only what it has passed: %v", err, parts)
	}
}

func TestALargeShareOfOneShardIsDivided(t *testing.T) {
	client, table, _ := openTxStore(t)
	tx, value := &Tx{client: client}, make([]byte, 5<<20)
	if err := tx.Write(table, Put(K("z"), nil), Put(K("b"), value), Put(K("a"), value), Put(K("c"), nil)); err != nil {
		t.Fatal(err)
	}
	parts, err := newCommit(tx.tables, true, 1, &turns{}).divide([]*route.Route{table.live.route.Load()})
	var got [][]uint32
	for _, p := range parts {
		got = append(got, p.wire.GetIndexes())
	}
	if err != nil || !slices.EqualFunc(got, [][]uint32{{0}, {1, 2}, {3}}, slices.Equal) {
		t.Errorf("got %v and %v", got, err)
	}
}

func TestMisuseOfATransactionIsRefusedBeforeTheCommit(t *testing.T) {
	client, table, _ := openTxStore(t)
	_, foreign, _ := openTxStore(t)
	var ended *Tx
	if err := client.Transact(t.Context(), func(tx *Tx) error { ended = tx; return nil }); err != nil {
		t.Fatal(err)
	}
	large := make([]byte, 12<<20)
	for want, work := range map[string]func(*Tx) error{
		"another client":   func(tx *Tx) error { return tx.Delete(foreign, K("a")) },
		"condition":        func(tx *Tx) error { return tx.Put(table, K("a"), nil, IfAbsent()) },
		"has ended":        func(*Tx) error { return ended.Delete(table, K("a")) },
		"in a transaction": func(tx *Tx) error { return tx.Write(table, Put(K("a"), large), Put(K("b"), large), Put(K("z"), large)) },
	} {
		if err := client.Transact(t.Context(), work); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestAScanInATransactionPassesHiddenRecordsInFewReads(t *testing.T) {
	client, table, store := openTxStore(t, committed())
	var stored []*pb.Record
	for i := range 100 {
		stored = append(stored, &pb.Record{Key: []byte(keys.Encode(false, "n", string(rune(i))))})
	}
	stored = append(stored, &pb.Record{Key: []byte(keys.Encode(false, "z", "")), Value: []byte("visible")})
	var limits []uint32
	store.locked(func() {
		store.handle = func(request *pb.KvRequest) *pb.KvResponse {
			if request.GetScan() == nil {
				return store.respond(request)
			}
			limits = append(limits, request.GetScan().GetLimit())
			page := scanOf(slices.Clone(stored), request.GetScan())
			page.Records = slices.DeleteFunc(page.Records, func(r *pb.Record) bool { return r.GetValue() == nil })
			return &pb.KvResponse{Result: &pb.KvResponse_Scan{Scan: page}}
		}
	})
	var records []Record
	err := client.Transact(t.Context(), func(tx *Tx) (err error) {
		records, err = tx.Scan(t.Context(), table, ScanOptions{}, 1)
		return errors.Join(err, tx.Delete(table, K("z")))
	})
	store.locked(func() {
		// The first shard is empty, which does not enlarge the next page. A read that times out is repeated.
		if err != nil || len(records) != 1 || limits[1] != 1 || !slices.Equal(slices.Compact(limits), []uint32{1, 2, 4, 8, 16, 32, 64}) {
			t.Errorf("got %v and %v from pages of %v", records, err, limits)
		}
	})
}
