package undb

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"

	"undb.io/sdk-go/internal/pb"
)

func TestOnlyGetsWithTheSameOptionsShareABatchOfLimitedLength(t *testing.T) {
	get := func(id, table uint64, noValue bool) *pb.KvRequest {
		header := &pb.Header{TableId: table, ShardId: 100 + id, Epoch: &pb.Epoch{Version: 200 + id}, DeadlineMs: 300}
		op := &pb.GetRequest{Keys: [][]byte{fmt.Append(nil, id)}, NoValue: noValue}
		return &pb.KvRequest{Id: id, Header: header, Op: &pb.KvRequest_Get{Get: op}}
	}
	batches := getBatches{}
	batches.add(get(98, 2, false))
	batches.add(get(99, 1, true))
	var full *pb.KvRequest
	for id := uint64(1); full == nil; id++ {
		full = batches.add(get(id, 1, false))
	}
	gets := full.GetGet().GetBatch()
	equal(t, []int{len(gets), len(batches)}, []int{getBatchLenMax, 2})
	last := gets[len(gets)-1]
	equal(t, []uint64{last.GetId(), last.GetShardId(), last.GetEpochVersion(), uint64(last.GetDeadlineMs())}, []uint64{32, 132, 232, 300})
	equal(t, string(last.GetKey()), "32")
}

// The store answers absent and small records together, and large ones alone.
func testConcurrentGets(t *testing.T, site *devSite) {
	table, values := site.create(t, "batched"), map[string]string{}
	for i := range 20 {
		name := fmt.Sprint(i)
		values[name] = strings.Repeat(name, 1+i*i*20)
		_, err := table.Put(t.Context(), K(name), []byte(values[name]))
		check(t, err)
	}
	var readers sync.WaitGroup
	for i := range 200 {
		readers.Go(func() {
			name := fmt.Sprint(i % 25)
			record, err := table.Get(t.Context(), K(name))
			want, exists := values[name]
			if exists != (err == nil) || exists == errors.Is(err, ErrNotFound) || string(record.Value) != want {
				t.Errorf("key %s: got %v, %v", name, record, err)
			}
		})
	}
	readers.Wait()
}
