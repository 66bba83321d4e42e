// Command adapter runs the requests of the conformance suite through the Go SDK (e2e/sdks/behaviours.yaml).
// Its argument is the configuration, and it answers one line of JSON for each line that it reads.
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"log"
	"os"
	"sync"
	"time"

	undb "undb.io/sdk-go"
)

type config struct {
	Endpoints, Sites []string
	Token            string
	CAFile           string `json:"ca_file"`
	TimeoutMs        int64  `json:"timeout_ms"`
}

type object = map[string]any

type adapter struct {
	connect func() (*undb.Client, error)
	// These are by the name in their requests.
	watchers, locks, observers, snapshots sync.Map
}

func main() {
	var given config
	if len(os.Args) != 2 || json.Unmarshal([]byte(os.Args[1]), &given) != nil {
		log.Fatal("usage: adapter CONFIG")
	}
	settings := undb.Config{Endpoints: given.Endpoints, Token: given.Token, CAFile: given.CAFile, Timeout: milliseconds(given.TimeoutMs)}
	for _, site := range given.Sites {
		settings.Sites = append(settings.Sites, undb.Config{Endpoints: []string{site}})
	}
	a := &adapter{connect: sync.OnceValues(func() (*undb.Client, error) { return undb.Connect(context.Background(), settings) })}
	input, output := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	var writing sync.Mutex
	for input.More() {
		var r request
		if err := input.Decode(&r); err != nil {
			log.Fatal(err)
		}
		go func() {
			response, err := a.run(context.Background(), &r)
			if err != nil {
				response = showError(err)
			}
			response["id"] = r.ID
			writing.Lock()
			defer writing.Unlock()
			if err := output.Encode(response); err != nil {
				log.Fatal(err)
			}
		}()
	}
}

func (a *adapter) run(ctx context.Context, r *request) (object, error) {
	client, err := a.connect()
	if err != nil {
		return nil, err
	}
	switch r.Op {
	case "create_table":
		options := undb.TableOptions{Shards: r.Shards, Replicas: r.Replicas, TTL: milliseconds(r.TTLMs), IfNotExists: r.IfNotExists, LiteralKeys: r.LiteralKeys}
		_, err := client.CreateTable(ctx, r.Table, options)
		return object{}, err
	case "list_tables":
		return listTables(ctx, client, r.Table)
	case "delete_table":
		if r.Now {
			return object{}, client.DeleteTableNow(ctx, r.Table)
		}
		return object{}, client.DeleteTable(ctx, r.Table)
	}
	table, err := client.Table(ctx, r.Table)
	if err != nil {
		return nil, err
	}
	if r.StaleMs != nil && *r.StaleMs < 0 {
		table = table.AnyStaleness()
	} else if r.StaleMs != nil {
		table = table.Stale(milliseconds(*r.StaleMs))
	}
	var source reader = table
	if r.Snapshot != "" {
		if source, err = a.snapshot(r.Snapshot).Table(table); err != nil {
			return nil, err
		}
	}
	switch r.Op {
	case "get":
		return get(ctx, source, r)
	case "get_many":
		records, err := source.GetMany(ctx, each(r.Keys, func(k key) undb.Key { return undb.Key(k) })...)
		return object{"records": each(records, showRecord)}, err
	case "write":
		results, err := table.Write(ctx, each(r.Mutations, mutation.build)...)
		return object{"results": each(results, showResult)}, err
	case "write_many":
		// Each outcome has its own error.
		outcomes, _ := table.WriteMany(ctx, each(r.Mutations, mutation.build)...)
		return object{"results": each(outcomes, showOutcome)}, nil
	case "delete_range":
		deleted, err := table.DeleteRange(ctx, r.Span.build())
		return object{"deleted": deleted}, err
	case "delete_prefix":
		deleted, err := table.DeletePrefix(ctx, r.Key.Hash)
		return object{"deleted": deleted}, err
	case "scan":
		return scan(ctx, source, r)
	case "snapshot":
		return object{}, a.openSnapshot(ctx, client, table, r)
	case "close_snapshot":
		return object{}, a.snapshot(r.Name).Close()
	case "read_snapshot":
		return readSnapshot(ctx, client, table, r.Keys)
	case "transact":
		return a.transact(ctx, client, table, r)
	case "watch":
		return a.watch(ctx, table, r)
	case "next":
		return a.next(ctx, r)
	}
	return a.runOnLock(ctx, table, r)
}

func listTables(ctx context.Context, client *undb.Client, name string) (object, error) {
	tables, err := client.ListTables(ctx)
	response := object{"names": each(tables, func(table undb.TableInfo) string { return table.Name })}
	for _, table := range tables {
		if table.Name == name {
			response["table"] = object{"id": table.ID, "ordered": table.Ordered, "shards": table.Shards, "replicas": table.Replicas}
		}
	}
	return response, err
}

func get(ctx context.Context, table reader, r *request) (object, error) {
	read := table.Get
	if r.Meta {
		read = table.Meta
	}
	record, err := read(ctx, undb.Key(r.Key))
	if errors.Is(err, undb.ErrNotFound) {
		return object{"record": nil}, nil
	}
	return object{"record": showRecord(&record)}, err
}

func scan(ctx context.Context, table reader, r *request) (object, error) {
	options := undb.ScanOptions{Span: r.Span.build(), Reverse: r.Reverse, KeysOnly: r.KeysOnly, PageSize: r.PageSize, Cursor: []byte(r.Cursor), Limit: r.Limit}
	records, response := []object{}, object{"cursor": nil}
	for page, err := range table.ScanPages(ctx, options) {
		if err != nil {
			return nil, err
		}
		records = append(records, each(page.Records, func(record undb.Record) object { return showRecord(&record) })...)
		if r.Pages--; (r.Pages == 0 || len(records) == r.Limit) && page.Cursor != nil {
			response["cursor"] = text(page.Cursor)
			break
		}
	}
	response["records"] = records
	return response, nil
}

func (a *adapter) transact(ctx context.Context, client *undb.Client, table *undb.Table, r *request) (object, error) {
	var reads, firstReads [][]object
	runs := 0
	err := client.Transact(ctx, func(tx *undb.Tx) (err error) {
		reads = [][]object{}
		for _, step := range r.Steps {
			if step.Op == "intrude" {
				if runs > 0 {
					continue
				}
				if _, err := table.Write(ctx, each(step.Mutations, mutation.build)...); err != nil {
					return err
				}
				continue
			}
			if step.Op == "fence" {
				if err := tx.Fence(a.lock(step.Name)); err != nil {
					return err
				}
				continue
			}
			used, err := client.Table(ctx, cmp.Or(step.Table, r.Table))
			if err != nil {
				return err
			}
			found, err := runStep(ctx, tx, used, &step)
			if err != nil {
				return err
			}
			if found != nil {
				reads = append(reads, found)
			}
		}
		if runs++; runs == 1 {
			firstReads = reads
			_, err = table.Write(ctx, each(r.Intruder, mutation.build)...)
		}
		return err
	})
	return object{"runs": runs, "first_reads": firstReads, "reads": reads}, err
}

// runStep returns the records that the step has read, or nil for a write.
func runStep(ctx context.Context, tx *undb.Tx, table *undb.Table, step *request) ([]object, error) {
	switch step.Op {
	case "get_many":
		records, err := tx.GetMany(ctx, table, each(step.Keys, func(k key) undb.Key { return undb.Key(k) })...)
		return each(records, showRecord), err
	case "scan":
		records, err := tx.Scan(ctx, table, undb.ScanOptions{Span: step.Span.build(), Reverse: step.Reverse}, step.Limit)
		return each(records, func(record undb.Record) object { return showRecord(&record) }), err
	}
	return nil, tx.Write(table, each(step.Mutations, mutation.build)...)
}

func (a *adapter) watch(ctx context.Context, table *undb.Table, r *request) (object, error) {
	options := undb.WatchOptions{Span: r.Span.build(), FromStart: r.FromStart, Cursor: string(r.Cursor)}
	if r.FromMs != 0 {
		options.From = time.UnixMilli(r.FromMs)
	}
	watcher, err := table.Watch(ctx, options)
	if err != nil {
		return nil, err
	}
	a.watchers.Store(r.Name, watcher)
	return object{"cursor": watcher.Cursor()}, nil
}

func (a *adapter) next(ctx context.Context, r *request) (response object, err error) {
	stored, _ := a.watchers.Load(r.Name)
	watcher := stored.(*undb.Watcher)
	var events []undb.Event
	if r.Count == 0 {
		events, err = watcher.Next(ctx)
	} else {
		for event, failure := range watcher.Events(ctx) {
			if events, err = append(events, event), failure; len(events) == r.Count {
				break
			}
		}
	}
	response = object{"events": each(events, showEvent), "cursor": watcher.Cursor()}
	if watermark := watcher.Watermark(); !watermark.IsZero() {
		response["watermark_ms"] = watermark.UnixMilli()
	}
	return response, err
}
