package undb

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"

	"undb.io/sdk-go/internal/pb"
)

const (
	// The limits of one request that carries independent gets or puts.
	groupGetsMax  = 128
	groupBytesMax = 1 << 20
	// The most requests of one call that run at a time.
	concurrentRequestsMax = 64
)

// GetMany returns the records of keys in their order, with nil for a key that has none. It reads the shards concurrently.
func (t *Table) GetMany(ctx context.Context, keys ...Key) ([]*Record, error) {
	records, err := t.getManyRaw(ctx, keys)
	if err == nil {
		err = t.refuseRedisValues(records...)
	}
	if err != nil {
		return nil, err
	}
	return records, nil
}

// getManyRaw returns the top record of a Redis value as the store has sent it.
func (t *Table) getManyRaw(ctx context.Context, keys []Key) ([]*Record, error) {
	encoded, err := t.encodeKeys(keys)
	if err != nil {
		return nil, err
	}
	records := make([]*Record, len(keys))
	err = t.readByShard(encoded, groupGetsMax, func(group []int) error {
		found, err := t.getEncoded(ctx, pick(encoded, group), false, false)
		for n, one := range found.GetRecords() {
			records[group[n]] = optionalRecord(keys[group[n]], one.GetRecord())
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	return records, nil
}

func (t *Table) encodeKeys(keys []Key) (encoded []string, err error) {
	encoded, hashed := make([]string, len(keys)), t.hashed()
	for i, key := range keys {
		if encoded[i], err = key.encode(hashed); err != nil {
			return nil, err
		}
	}
	return encoded, nil
}

// readByShard calls read concurrently with the indexes of at most lenMax keys of one shard, until every key has been read.
func (t *Table) readByShard(encoded []string, lenMax int, read func(group []int) error) error {
	routes, byShard := t.serving(t.sites, t.consistency).route.Load(), map[uint64][]int{}
	for i, key := range encoded {
		shard := routes.Locate(key).ID
		byShard[shard] = append(byShard[shard], i)
	}
	var groups [][]int
	for _, indexes := range byShard {
		groups = slices.AppendSeq(groups, slices.Chunk(indexes, lenMax))
	}
	var readOrHalve func(group []int) error
	readOrHalve = func(group []int) error {
		err := read(group)
		// The shard has split, or the values exceed what a store reads for one request.
		if len(group) > 1 && (errors.Is(err, errRegroup) || errors.Is(err, ErrTooLarge)) {
			low, high := halves(group, func(i int) string { return encoded[i] })
			return cmp.Or(readOrHalve(low), readOrHalve(high))
		}
		return err
	}
	var failed atomic.Pointer[error]
	concurrently(groups, func(group []int) {
		if failed.Load() == nil {
			if err := readOrHalve(group); err != nil {
				failed.CompareAndSwap(nil, &err)
			}
		}
	})
	if err := failed.Load(); err != nil {
		return *err
	}
	return nil
}

// Outcome is the result of one mutation of [Table.WriteMany].
type Outcome struct {
	Result
	Err error
}

// WriteMany applies any number of independent mutations, each exactly once, and is the fastest way to load data. It splits them
// by shard, and is not atomic. Mutations of one key run in order. It returns an outcome for each mutation, and the first error
// among them.
func (t *Table) WriteMany(ctx context.Context, mutations ...Mutation) ([]Outcome, error) {
	outcomes, batch := make([]Outcome, len(mutations)), make([]encodedMutation, len(mutations))
	// Wave n has the nth mutation of each key.
	var waves [][]int
	seen := make(map[Key]int, len(mutations))
	for i := range mutations {
		if batch[i], outcomes[i].Err = mutations[i].encode(t.hashed()); outcomes[i].Err != nil {
			continue
		}
		wave := seen[mutations[i].key]
		if seen[mutations[i].key]++; wave == len(waves) {
			waves = append(waves, nil)
		}
		waves[wave] = append(waves[wave], i)
	}
	var write func(group []int)
	write = func(group []int) {
		results, err := t.writeEncoded(ctx, pick(batch, group))
		// The shard has split, and nothing was changed.
		if len(group) > 1 && errors.Is(err, errRegroup) {
			low, high := halves(group, func(i int) string { return batch[i].encoded })
			write(low)
			write(high)
			return
		}
		for n, i := range group {
			if outcomes[i].Err = err; err == nil {
				outcomes[i].Result = results[n]
			}
		}
	}
	for _, wave := range waves {
		concurrently(t.writeGroups(batch, wave), write)
	}
	if i := slices.IndexFunc(outcomes, func(outcome Outcome) bool { return outcome.Err != nil }); i >= 0 {
		return outcomes, outcomes[i].Err
	}
	return outcomes, nil
}

// writeGroups lets the plain puts of a shard share requests. Any other mutation could fail its whole request, and goes alone.
func (t *Table) writeGroups(batch []encodedMutation, wave []int) (groups [][]int) {
	type openGroup struct{ at, bytes int }
	routes, open := t.serving(t.sites, pb.Consistency_LINEARIZABLE).route.Load(), map[uint64]*openGroup{}
	for _, i := range wave {
		m := batch[i]
		if m.wire.GetPut() == nil || m.wire.GetCondition() != nil || m.wire.GetReturnPrevious() {
			groups = append(groups, []int{i})
			continue
		}
		shard := routes.Locate(m.encoded).ID
		group := open[shard]
		if group == nil || group.bytes+m.bytes > groupBytesMax || len(groups[group.at]) == batchLenMax {
			group, groups = &openGroup{at: len(groups)}, append(groups, nil)
			open[shard] = group
		}
		groups[group.at], group.bytes = append(groups[group.at], i), group.bytes+m.bytes
	}
	return groups
}

func pick[T any](all []T, indexes []int) []T {
	picked := make([]T, len(indexes))
	for n, i := range indexes {
		picked[n] = all[i]
	}
	return picked
}

// halves splits a group in the order of its keys, so that repeated halving finds the boundaries of new shards.
func halves(group []int, key func(int) string) (low, high []int) {
	slices.SortFunc(group, func(a, b int) int { return cmp.Compare(key(a), key(b)) })
	return group[:len(group)/2], group[len(group)/2:]
}

func concurrently[T any](items []T, work func(T)) {
	var next atomic.Int64
	var workers sync.WaitGroup
	for range min(len(items), concurrentRequestsMax) {
		workers.Go(func() {
			for i := next.Add(1) - 1; i < int64(len(items)); i = next.Add(1) - 1 {
				work(items[i])
			}
		})
	}
	workers.Wait()
}
