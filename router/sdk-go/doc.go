// Package undb is the Go client of UNDB.
//
// A [Client] discovers the cluster, follows its routes, and sends each request directly to the leader of the right shard.
// It retries until the context's deadline, and gives every write a request id, so that a write is applied at most once.
//
//	client, err := undb.Connect(ctx, undb.Config{Endpoints: []string{"127.0.0.1:7380"}})
//	table, err := client.Table(ctx, "default")
//	_, err = table.Put(ctx, undb.K("greeting"), []byte("hello"))
//
// Create one Client per process. Clients and tables are safe for concurrent use. [Client.Transact] reads and writes keys of any
// shards and tables atomically, and [Client.Snapshot] reads them as of one moment.
//
// # Errors
//
// Test errors with [errors.Is]. After [ErrAmbiguous], a write may or may not have been applied. After any other error of an
// atomic write, nothing was changed. [errors.As] with [*Error] gives the stable code.
package undb
