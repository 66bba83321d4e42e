package main

import (
	"context"
	"errors"
	"iter"

	undb "undb.io/sdk-go"
)

// reader is a table, or a table as of a snapshot.
type reader interface {
	Get(context.Context, undb.Key) (undb.Record, error)
	Meta(context.Context, undb.Key) (undb.Record, error)
	GetMany(context.Context, ...undb.Key) ([]*undb.Record, error)
	ScanPages(context.Context, undb.ScanOptions) iter.Seq2[undb.Page, error]
}

func (a *adapter) snapshot(name string) *undb.Snapshot {
	stored, _ := a.snapshots.Load(name)
	return stored.(*undb.Snapshot)
}

func (a *adapter) openSnapshot(ctx context.Context, client *undb.Client, table *undb.Table, r *request) error {
	tables := []*undb.Table{table}
	for _, name := range r.With {
		other, err := client.Table(ctx, name)
		if err != nil {
			return err
		}
		tables = append(tables, other)
	}
	snapshot, err := client.Snapshot(ctx, tables...)
	if err == nil {
		a.snapshots.Store(r.Name, snapshot)
	}
	return err
}

// readSnapshot reads the keys one after another, in a snapshot of their own.
func readSnapshot(ctx context.Context, client *undb.Client, table *undb.Table, keys []key) (object, error) {
	snapshot, err := client.Snapshot(ctx, table)
	if err != nil {
		return nil, err
	}
	defer snapshot.Close()
	pinned, err := snapshot.Table(table)
	if err != nil {
		return nil, err
	}
	records := make([]object, len(keys))
	for i, k := range keys {
		if record, err := pinned.Get(ctx, undb.Key(k)); err == nil {
			records[i] = showRecord(&record)
		} else if !errors.Is(err, undb.ErrNotFound) {
			return nil, err
		}
	}
	return object{"records": records}, nil
}
