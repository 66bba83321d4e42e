package undb_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	undb "undb.io/sdk-go"
)

var (
	ctx    = context.Background()
	client *undb.Client
	table  *undb.Table
)

func Example() {
	client, err := undb.Connect(ctx, undb.Config{Endpoints: []string{"127.0.0.1:7380"}})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	table, err := client.Table(ctx, "default")
	if err != nil {
		log.Fatal(err)
	}
	if _, err := table.Put(ctx, undb.K("greeting"), []byte("hello"), undb.TTL(time.Hour)); err != nil {
		log.Fatal(err)
	}
	record, err := table.Get(ctx, undb.K("greeting"))
	fmt.Println(string(record.Value), err)
}

func ExampleConnect_serviceAccount() {
	client, err := undb.Connect(ctx, undb.Config{
		Endpoints: []string{"undb-access.undb.svc:7380"},
		TokenFile: "/var/run/secrets/undb/token",
		CAFile:    "/etc/undb/ca.crt",
	})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
}

func ExampleTable_Put_compareAndSet() {
	record, err := table.Get(ctx, undb.K("greeting"))
	if err != nil {
		log.Fatal(err)
	}
	_, err = table.Put(ctx, record.Key, []byte("hi"), undb.IfVersion(record.Version))
	if errors.Is(err, undb.ErrConditionFailed) {
		fmt.Println("somebody else has changed it")
	}
}

func ExampleTable_Write() {
	results, err := table.Write(ctx,
		undb.Put(undb.Key{Hash: "user:1", Sort: "name"}, []byte("Ada"), undb.IfAbsent()),
		undb.Increment(undb.Key{Hash: "user:1", Sort: "visits"}, 1),
	)
	var failed *undb.ConditionError
	switch {
	case errors.As(err, &failed):
		fmt.Println("the condition of mutation", failed.Index, "does not hold")
	case err != nil:
		log.Fatal(err)
	default:
		fmt.Println("visits:", results[1].Number)
	}
}

func ExampleTable_Scan() {
	for record, err := range table.Stale(time.Second).Scan(ctx, undb.ScanOptions{Span: undb.Prefix("user:")}) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("%s/%s = %s\n", record.Key.Hash, record.Key.Sort, record.Value)
	}
}

func ExampleTable_Watch() {
	watcher, err := table.Watch(ctx, undb.WatchOptions{FromStart: true})
	if err != nil {
		log.Fatal(err)
	}
	defer watcher.Close()
	for event, err := range watcher.Events(ctx) {
		if err != nil {
			fmt.Println("resume from", watcher.Cursor(), "after", err)
			return
		}
		fmt.Println(event.Type, event.Key.Hash, string(event.Value))
	}
}

func ExampleClient_Transact() {
	err := client.Transact(ctx, func(tx *undb.Tx) error {
		order, err := tx.Get(ctx, table, undb.K("open:17"))
		if err != nil {
			return err
		}
		return tx.Write(table, undb.Delete(order.Key), undb.Put(undb.K("shipped:17"), order.Value), undb.Increment(undb.K("shipments"), 1))
	})
	fmt.Println(err)
}

func ExampleClient_Snapshot() {
	shipped, err := client.Table(ctx, "shipped")
	if err != nil {
		log.Fatal(err)
	}
	snapshot, err := client.Snapshot(ctx, table, shipped)
	if err != nil {
		log.Fatal(err)
	}
	defer snapshot.Close()
	// An order that a transaction moves between the tables is listed exactly once.
	for _, live := range []*undb.Table{table, shipped} {
		orders, err := snapshot.Table(live)
		if err != nil {
			log.Fatal(err)
		}
		for order, err := range orders.Scan(ctx, undb.ScanOptions{}) {
			if err != nil {
				// After undb.ErrSnapshotExpired, repeat all reads in a new snapshot.
				log.Fatal(err)
			}
			fmt.Println(orders.Name(), order.Key.Hash)
		}
	}
}

func ExampleTable_Lock() {
	lock, err := table.Lock(ctx, undb.K("locks/report"), undb.LockOptions{Label: "worker-1"})
	if err != nil {
		log.Fatal(err)
	}
	defer lock.Release(context.WithoutCancel(ctx))
	err = client.Transact(ctx, func(tx *undb.Tx) error {
		if err := tx.Fence(lock); err != nil {
			return err
		}
		return tx.Put(table, undb.K("report"), []byte("done"))
	})
	fmt.Println(errors.Is(err, undb.ErrLockLost))
}

func ExampleElection() {
	leadership, err := table.Election(undb.K("leaders/scheduler")).Campaign(ctx, undb.LockOptions{Label: "10.0.0.7:8080"})
	if err != nil {
		log.Fatal(err)
	}
	defer leadership.Resign(context.WithoutCancel(ctx))
	select {
	case <-leadership.Done():
		fmt.Println("the leadership is lost")
	case <-time.After(time.Minute):
	}
}

func ExampleClient_CreateTable() {
	sessions, err := client.CreateTable(ctx, "sessions", undb.TableOptions{Shards: 4, TTL: 30 * time.Minute, IfNotExists: true})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(sessions.Name())
}
