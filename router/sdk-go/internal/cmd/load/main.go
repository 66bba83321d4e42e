// Command load is the Go half of `undb-bench clients`. It reads or writes random keys, and prints the operations per second.
package main

import (
	"context"
	"crypto/rand"
	"flag"
	"fmt"
	"log"
	mathrand "math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	undb "undb.io/sdk-go"
)

func main() {
	endpoint := flag.String("endpoint", "127.0.0.1:7380", "address of the access service")
	name := flag.String("table", "default", "table to use")
	keyCount := flag.Int("keys", 65536, "number of keys")
	callers := flag.Int("callers", 64, "number of concurrent calls")
	valueBytes := flag.Int("write-bytes", 0, "write values of this size instead of reading")
	duration := flag.Duration("duration", 3*time.Second, "how long to measure")
	flag.Parse()

	ctx := context.Background()
	client, err := undb.Connect(ctx, undb.Config{Endpoints: []string{*endpoint}})
	check(err)
	table, err := client.Table(ctx, *name)
	check(err)
	keys, value := make([]undb.Key, *keyCount), make([]byte, *valueBytes)
	for i := range keys {
		keys[i] = undb.K(fmt.Sprintf("key:%012d", i))
	}
	_, err = rand.Read(value)
	check(err)
	// This opens the connections.
	_, err = table.GetMany(ctx, keys[:min(len(keys), 1000)]...)
	check(err)

	var done atomic.Int64
	var over atomic.Bool
	var running sync.WaitGroup
	began := time.Now()
	time.AfterFunc(*duration, func() { over.Store(true) })
	for range *callers {
		running.Go(func() {
			var err error
			for ; !over.Load(); done.Add(1) {
				if key := keys[mathrand.IntN(len(keys))]; len(value) > 0 {
					_, err = table.Put(ctx, key, value)
				} else {
					_, err = table.Get(ctx, key)
				}
				check(err)
			}
		})
	}
	running.Wait()
	fmt.Println(float64(done.Load()) / time.Since(began).Seconds())
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
