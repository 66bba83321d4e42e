package undb

import (
	"math/bits"
	"math/rand/v2"
	"sync"

	"undb.io/sdk-go/internal/pb"
)

const (
	// A shard remembers the last 128 writes of a client id, so no write gets further than this ahead of an unfinished one.
	windowLen = 64
	// Stores accept a first attempt that is this far ahead of their time.
	aheadMsMax = 5000
)

// window is one client id and its unfinished writes.
type window struct {
	client, next uint64
	// Bit i is set while the write with the sequence number next-1-i is unfinished.
	unfinished uint64
	// Times never go back, and at most windowLen ids share one.
	stampMs, inStamp uint64
}

// requestIDs hands out the request ids of one table. Each shard has windows of its own, so that the slow writes of many shards
// do not make every shard remember many client ids.
type requestIDs struct {
	mu     sync.Mutex
	shards map[uint64]*shardWindows
}

type shardWindows struct {
	windows []*window
	// The shard refuses ids from before this time.
	earliestMs uint64
}

func (r *requestIDs) of(shard uint64) *shardWindows {
	if r.shards == nil {
		r.shards = map[uint64]*shardWindows{}
	}
	if r.shards[shard] == nil {
		r.shards[shard] = &shardWindows{}
	}
	return r.shards[shard]
}

func (r *requestIDs) learnEarliest(shard, earliestMs uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.of(shard).earliestMs = earliestMs
}

// take returns a new id. Call finish after the last attempt of its write.
func (r *requestIDs) take(shard, nowMs uint64) (*pb.RequestId, *window) {
	r.mu.Lock()
	defer r.mu.Unlock()
	all := r.of(shard)
	nowMs = max(nowMs, all.earliestMs)
	var w *window
	for _, candidate := range all.windows {
		if bits.Len64(candidate.unfinished) < windowLen && candidate.stampMs <= nowMs+aheadMsMax {
			w = candidate
			break
		}
	}
	if w == nil {
		// The client id 0 is not deduplicated.
		w = &window{client: max(rand.Uint64(), 1), next: 1}
		all.windows = append(all.windows, w)
	}
	if nowMs > w.stampMs || w.inStamp == windowLen {
		w.stampMs, w.inStamp = max(nowMs, w.stampMs+1), 0
	}
	id := &pb.RequestId{Client: w.client, Seq: w.next, FirstAttemptMs: w.stampMs}
	w.next, w.inStamp, w.unfinished = w.next+1, w.inStamp+1, w.unfinished<<1|1
	return id, w
}

func (r *requestIDs) finish(id *pb.RequestId, w *window) {
	r.mu.Lock()
	defer r.mu.Unlock()
	w.unfinished &^= 1 << (w.next - 1 - id.GetSeq())
}
