// This program uses every exported item that the Go SDK gained in release 868feb2e. It must compile and run without changes.
// It needs a cluster without tokens at UNDB_ENDPOINT, whose table "go" is empty.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"reflect"
	"slices"
	"time"

	undb "undb.io/sdk-go"
)

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	client := must(undb.Connect(ctx, undb.Config{Endpoints: []string{os.Getenv("UNDB_ENDPOINT")}, Timeout: time.Minute}))
	table := createTable(ctx, client)
	transactions(ctx, client, table, must(client.Table(ctx, "go")).Tagged())
	locks(ctx, client, table)
	election(ctx, table)
	must(client.CreateTable(ctx, "go-hashed", undb.TableOptions{Hashed: true, Shards: 1, Replicas: 1}))
	equal(client.DeleteTable(ctx, "go-hashed"), nil)
	equal(client.DeleteTableNow(ctx, "go-ranged"), nil)
	equal(client.Close(), nil)
}

func createTable(ctx context.Context, client *undb.Client) *undb.Table {
	table := must(client.CreateTable(ctx, "go-ranged", undb.TableOptions{
		SplitKeys: []string{"m"}, LiteralKeys: true, StoreCluster: "default", TTL: 24 * time.Hour, QuotaBytes: int64(1 << 30),
		Changes: time.Hour, IfNotExists: true,
	}))
	_, err := client.CreateTable(ctx, "go-ranged", undb.TableOptions{})
	equal(errors.Is(err, undb.ErrTableExists), true)
	tables := must(client.ListTables(ctx))
	listed := tables[slices.IndexFunc(tables, func(listed undb.TableInfo) bool { return listed.Name == "go-ranged" })]
	equal(listed.ID > uint64(0), true)
	equal(listed, undb.TableInfo{
		Name: "go-ranged", ID: listed.ID, Ordered: true, Shards: 2, Replicas: 3, Ready: listed.Ready, Reason: listed.Reason,
	})
	return table
}

func transactions(ctx context.Context, client *undb.Client, table, tagged *undb.Table) {
	cart := undb.K("user:{42}:cart")
	equal(client.Transact(ctx, func(tx *undb.Tx) error {
		return errors.Join(
			tx.Put(table, undb.K("a"), []byte("1"), undb.TTL(time.Hour)), tx.Write(table, undb.Increment(undb.K("z"), 2)),
			tx.Delete(table, undb.K("absent")), tx.Put(tagged, cart, []byte("3")),
		)
	}), nil)
	equal(client.Transact(ctx, func(tx *undb.Tx) error {
		equal(must(tx.Get(ctx, tagged, cart)).Value, []byte("3"))
		var records []*undb.Record = must(tx.GetMany(ctx, table, undb.K("z"), undb.K("absent")))
		equal(string(records[0].Value) == "2" && records[1] == nil, true)
		equal(len(must(tx.Scan(ctx, table, undb.ScanOptions{}, 10))), 2)
		return nil
	}), nil)
	var keys []undb.Key
	for record, err := range table.Scan(ctx, undb.ScanOptions{Limit: 1}) {
		keys = append(keys, must(record, err).Key)
	}
	equal(keys, []undb.Key{undb.K("a")})
}

func locks(ctx context.Context, client *undb.Client, table *undb.Table) {
	key, options := undb.K("lock"), undb.LockOptions{TTL: 10 * time.Minute, Label: "first"}
	var lock *undb.Lock = must(table.Lock(ctx, key, options))
	equal(must(table.LockHolder(ctx, key)), &undb.LockHolder{ID: lock.Holder().ID, Label: "first"})
	_, err := table.TryLock(ctx, key, options)
	equal(errors.Is(err, undb.ErrLocked) && lock.IsHeld(), true)
	fenced := func(tx *undb.Tx) error { return errors.Join(tx.Fence(lock), tx.Put(table, undb.K("x-fenced"), nil)) }
	equal(client.Transact(ctx, fenced), nil)
	equal(lock.Release(ctx), nil)
	<-lock.Done()
	equal(errors.Is(client.Transact(ctx, fenced), undb.ErrLockLost), true)
	var token uint64 = must(table.TryLock(ctx, key, options)).Token()
	equal(token > lock.Token(), true)
}

func election(ctx context.Context, table *undb.Table) {
	var election *undb.Election = table.Election(undb.K("election"))
	var leadership *undb.Leadership = must(election.Campaign(ctx, undb.LockOptions{TTL: 10 * time.Minute}))
	leader := must(election.Leader(ctx))
	equal(*leader, leadership.Lock.Holder())
	for observed, err := range election.Observe(ctx) {
		equal(must(observed, err), leader)
		break
	}
	equal(leadership.Resign(ctx), nil)
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func equal[T any](found, expected T) {
	if !reflect.DeepEqual(found, expected) {
		panic(fmt.Sprintf("expected %v, but found %v", expected, found))
	}
}
