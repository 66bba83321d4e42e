package undb

import "undb.io/sdk-go/internal/pb"

const (
	// A store sets this key in the header of a session if it accepts batches of gets.
	getBatchesKey  = "undb-get-batches"
	getBatchLenMax = 32
)

// getOptions is what the gets of one batch have in common.
type getOptions struct {
	clusterID                string
	tableID, storeID         uint64
	incarnation, stalenessMs uint32
	consistency              pb.Consistency
	sites                    pb.SiteRule
	noValue                  bool
}

// getBatches collects the gets of the next message. Each get keeps its id and its waiter, so none waits for another.
type getBatches map[getOptions][]*pb.BatchedGet

// canJoinBatch reports whether a request is a get of one key whose answer a store can share with others.
func canJoinBatch(request *pb.KvRequest) bool {
	get := request.GetGet()
	isPlain := !get.GetWantsChecks() && !get.GetIsProbe() && get.GetConsistency() != pb.Consistency_PINNED
	return len(get.GetKeys()) == 1 && isPlain && len(request.GetHeader().GetTicket()) == 0
}

// add puts a get into its batch. If that batch is then full, it is removed and returned.
func (b getBatches) add(request *pb.KvRequest) *pb.KvRequest {
	header, get := request.GetHeader(), request.GetGet()
	options := getOptions{
		clusterID: header.GetClusterId(), tableID: header.GetTableId(), storeID: header.GetStoreId(),
		incarnation: header.GetIncarnation(), stalenessMs: get.GetStalenessMs(), consistency: get.GetConsistency(),
		sites: get.GetSites(), noValue: get.GetNoValue(),
	}
	b[options] = append(b[options], &pb.BatchedGet{
		Id: request.GetId(), ShardId: header.GetShardId(), EpochVersion: header.GetEpoch().GetVersion(),
		DeadlineMs: header.GetDeadlineMs(), Key: get.GetKeys()[0],
	})
	if len(b[options]) < getBatchLenMax {
		return nil
	}
	return b.take(options)
}

// take removes a batch, and returns its request. That has the id 0, because the gets are answered under their own.
func (b getBatches) take(o getOptions) *pb.KvRequest {
	header := &pb.Header{ClusterId: o.clusterID, Incarnation: o.incarnation, TableId: o.tableID, StoreId: o.storeID, RawRecords: &rawRecords}
	get := &pb.GetRequest{Batch: b[o], Consistency: o.consistency, StalenessMs: o.stalenessMs, Sites: o.sites, NoValue: o.noValue}
	delete(b, o)
	return &pb.KvRequest{Header: header, Op: &pb.KvRequest_Get{Get: get}}
}

// forEachAnswer calls visit once for each request that a response answers.
func forEachAnswer(response *pb.KvResponse, visit func(*pb.KvResponse)) {
	ids, records := response.GetGet().GetBatchIds(), response.GetGet().GetRecords()
	if len(ids) == 0 {
		visit(response)
	}
	// One allocation serves the whole batch.
	singles := make([]struct {
		response pb.KvResponse
		result   pb.KvResponse_Get
		get      pb.GetResponse
	}, min(len(ids), len(records)))
	for i := range singles {
		single := &singles[i]
		single.get.Records, single.result.Get = records[i:i+1], &single.get
		single.response.Id, single.response.NowMs, single.response.Result = ids[i], response.GetNowMs(), &single.result
		visit(&single.response)
	}
}
