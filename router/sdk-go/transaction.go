package undb

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"undb.io/sdk-go/internal/keys"
	"undb.io/sdk-go/internal/pb"
)

const (
	// From this many conflicts on, a transaction takes turns before it runs again.
	conflictsBeforeTurns = 2
	conflictPauseMax     = 128 * time.Millisecond
)

// Transact runs work as a strictly serializable transaction over any shards and tables of the client.
//
// If work returns nil, its writes are committed together, exactly once. If it returns an error, nothing is written. In both cases
// it runs again if something that it read has changed, so it must have no other side effects. Until then it can see reads of
// different moments, and must not panic or loop for ever because of them.
//
// It is never run again after [ErrAmbiguous]. If conflicts persist until the context's deadline, or for the client's timeout if
// there is none, the error is an [ErrUnavailable].
func (c *Client) Transact(ctx context.Context, work func(tx *Tx) error) error {
	deadline, beganMs := c.deadline(ctx, time.Now()), c.clock.nowMs()
	held := &turns{}
	defer func() { held.release() }()
	for conflicts := 1; ; conflicts++ {
		tx := &Tx{client: c}
		failure := work(tx)
		hasHeld, err := tx.conclude(ctx, failure == nil, beganMs, held)
		if err != nil || hasHeld {
			return cmp.Or(err, failure)
		}
		if held.release(); conflicts >= conflictsBeforeTurns {
			held = takeTurns(ctx, deadline, tx.tables)
		}
		var pause time.Duration
		if len(held.ids) == 0 {
			pause = jittered(2*time.Millisecond, conflictPauseMax, conflicts-1)
		}
		if pause >= time.Until(deadline) || !sleep(ctx, pause) {
			return expired(cmp.Or(ctx.Err(), context.DeadlineExceeded),
				"the transaction conflicted with other writes, and wrote nothing; read fewer keys or allow more time")
		}
	}
}

// Tx is one run of the function that was given to [Client.Transact]. It is safe for concurrent use.
//
// Its reads are linearizable and at the primary site, whatever the table's handle says. They are repeatable, and see the
// transaction's own writes. A record that it has written has the version 0, and an estimated expiry.
type Tx struct {
	client *Client

	mu       sync.Mutex
	hasEnded bool
	tables   []*txTable
	// views counts the moments at which stores have read for it.
	views int
	// checkedRecords is how many records the checks count as.
	checkedRecords int
}

// txTable is what a transaction has done in one table.
type txTable struct {
	overlay
	// table reads linearizably at the primary.
	table *Table
	// id is the table's id at the client's own site, and term that of its link, before the first read.
	id, term uint64
	checks   map[checkKey]*pb.Check
	// prefixes are the spans that were scanned, where they consist of all keys with a prefix.
	prefixes []string
	// fences are the conditions that locks are still held.
	fences []encodedMutation
}

// checkKey identifies a check, so that a repeated read adds none.
type checkKey struct {
	start, end      string
	isPoint         bool
	count, position uint64
}

// with calls visit with the transaction locked.
func (tx *Tx) with(table *Table, visit func(*txTable) error) error {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	if tx.hasEnded {
		return invalid("the transaction has ended; use it only inside its function")
	}
	if table.live.client != tx.client {
		return invalid("table %q was opened by another client; open all tables of a transaction with the same one", table.Name())
	}
	i := slices.IndexFunc(tx.tables, func(used *txTable) bool { return used.table.live == table.live })
	if i < 0 {
		used := &txTable{overlay: newOverlay(), table: forTransaction(table), checks: map[checkKey]*pb.Check{}}
		used.id, used.term = table.live.route.Load().TableID, table.primary().route.Load().Link.GetTerm()
		i, tx.tables = len(tx.tables), append(tx.tables, used)
	}
	return visit(tx.tables[i])
}

func forTransaction(table *Table) *Table {
	return &Table{live: table.live, identity: table.identity, sites: pb.SiteRule_SITE_RULE_PRIMARY}
}

// addChecks records the checks of one response.
func (tx *Tx) addChecks(used *txTable, checks ...*pb.Check) error {
	tx.views++
	for _, check := range checks {
		key := checkKey{string(check.GetStart()), string(check.GetEnd()), check.GetIsPoint(), check.GetCount(), check.GetPosition()}
		if used.checks[key] == nil {
			used.checks[key] = check
			tx.checkedRecords += int(max(check.GetCount(), 1))
		}
	}
	return checkRecords(tx.checkedRecords)
}

// Get returns a record, or [ErrNotFound].
func (tx *Tx) Get(ctx context.Context, table *Table, key Key) (Record, error) {
	records, err := tx.GetMany(ctx, table, key)
	if err != nil {
		return Record{}, err
	}
	if records[0] == nil {
		return Record{}, ErrNotFound
	}
	return *records[0], nil
}

// GetMany returns the records of keys in their order, with nil for a key that has none. It reads the shards concurrently.
func (tx *Tx) GetMany(ctx context.Context, table *Table, keys ...Key) ([]*Record, error) {
	encoded, err := table.encodeKeys(keys)
	if err != nil {
		return nil, err
	}
	missing := map[string]Key{}
	err = tx.with(table, func(used *txTable) error {
		for i, key := range encoded {
			if !used.knows(key) {
				missing[key] = keys[i]
			}
		}
		return checkRecords(len(missing))
	})
	if err == nil {
		err = tx.read(ctx, table, missing)
	}
	if err != nil {
		return nil, err
	}
	records := make([]*Record, len(keys))
	err = tx.with(table, func(used *txTable) (err error) {
		for i := 0; i < len(encoded) && err == nil; i++ {
			records[i], err = used.get(encoded[i], tx.client.clock.nowMs())
		}
		return cmp.Or(err, table.refuseRedisValues(records...))
	})
	if err != nil {
		return nil, err
	}
	return records, nil
}

func (tx *Tx) read(ctx context.Context, table *Table, missing map[string]Key) error {
	reader, encoded := forTransaction(table), slices.Collect(maps.Keys(missing))
	return reader.readByShard(encoded, groupGetsMax, func(group []int) error {
		asked := pick(encoded, group)
		found, err := reader.getEncoded(ctx, asked, false, true)
		if err != nil {
			return err
		}
		if len(found.GetChecks()) != len(asked) {
			return invalidResponse()
		}
		return tx.with(table, func(used *txTable) error {
			for n, key := range asked {
				found.Checks[n].Start, found.Checks[n].IsPoint = []byte(key), true
				used.recordGet(key, optionalRecord(missing[key], found.GetRecords()[n].GetRecord()))
			}
			return tx.addChecks(used, found.GetChecks()...)
		})
	})
}

// Scan returns the first limit records of a scan. The commit fails if a record has appeared, changed or gone among the keys that
// the scan has passed.
func (tx *Tx) Scan(ctx context.Context, table *Table, options ScanOptions, limit int) ([]Record, error) {
	if limit <= 0 {
		return nil, invalid("the limit of a scan in a transaction must be positive")
	}
	table = table.pinned()
	left, err := table.beginScan(ctx, &options)
	if err != nil {
		return nil, err
	}
	limit = min(limit, cmp.Or(options.Limit, limit))
	err = tx.with(table, func(used *txTable) error {
		if left.Start != "" && left == keys.WithPrefix(left.Start) {
			used.prefixes = append(used.prefixes, left.Start)
		}
		return nil
	})
	var records []Record
	sizeMin := 1
	for err == nil && !left.Empty() && len(records) < limit {
		// A later Get must return the same record, so the values are always read.
		paging := ScanOptions{Reverse: options.Reverse, PageSize: min(cmp.Or(max(options.PageSize, 0), defaultPageSize), max(limit-len(records), sizeMin))}
		var page Page
		var isHidden bool
		if page, isHidden, err = tx.scanPage(ctx, table, &paging, left); err != nil {
			break
		}
		if records = append(records, page.Records...); page.Cursor == nil {
			break
		}
		left, sizeMin = options.from(left, page.Cursor), 1
		if isHidden {
			sizeMin = min(2*paging.PageSize, pageSizeMax)
		}
	}
	if err != nil {
		return nil, err
	}
	records = records[:min(len(records), limit)]
	for i := 0; options.KeysOnly && i < len(records); i++ {
		records[i].Value = nil
	}
	if err := table.refuseScannedPagedStrings(records); err != nil {
		return nil, err
	}
	return records, nil
}

// scanPage returns the first page of left as the transaction sees it. It also reports whether the page was filled by hidden
// records, such as the pages of a Redis list.
func (tx *Tx) scanPage(ctx context.Context, table *Table, options *ScanOptions, left keys.Range) (Page, bool, error) {
	page, result, err := forTransaction(table).scanPage(ctx, options, left, true)
	if err != nil {
		return Page{}, false, err
	}
	check := result.response.GetScan().GetCheck()
	if check == nil {
		return Page{}, false, invalidResponse()
	}
	passed, found, hashed := left, map[string]*Record{}, table.hashed()
	if page.Cursor != nil && options.Reverse {
		passed.Start = string(page.Cursor)
	} else if page.Cursor != nil {
		passed.End = string(page.Cursor)
	}
	for _, record := range page.Records {
		found[keys.Encode(hashed, record.Key.Hash, record.Key.Sort)] = &record
	}
	isHidden := len(page.Records) == 0 && len(result.response.GetScan().GetNext()) > 0
	page.Records = nil
	err = tx.with(table, func(used *txTable) error {
		// A page that ends early can have found its end in a second view.
		if page.Cursor != nil {
			tx.views++
		}
		if err := tx.addChecks(used, check); err != nil {
			return err
		}
		for _, key := range used.recordScan(passed, found) {
			record, err := used.get(key, tx.client.clock.nowMs())
			if err != nil {
				return err
			}
			if record != nil {
				page.Records = append(page.Records, *record)
			}
		}
		return nil
	})
	if options.Reverse {
		slices.Reverse(page.Records)
	}
	return page, isHidden, err
}

// Put writes a value when the transaction commits.
func (tx *Tx) Put(table *Table, key Key, value []byte, options ...Option) error {
	return tx.Write(table, Put(key, value, options...))
}

// Delete removes a record when the transaction commits.
func (tx *Tx) Delete(table *Table, key Key) error { return tx.Write(table, Delete(key)) }

// Write applies mutations when the transaction commits. They must have no conditions. A write to a key that the transaction does
// not read, such as an increment, never causes a conflict.
func (tx *Tx) Write(table *Table, mutations ...Mutation) error {
	batch := make([]encodedMutation, len(mutations))
	for i, m := range mutations {
		if m.condition != nil {
			return invalid("a mutation in a transaction cannot have a condition; read the key in the transaction instead")
		}
		// The caller may reuse its buffer before the commit.
		m.value, m.returnPrevious = slices.Clone(m.value), false
		var err error
		if batch[i], err = m.encode(table.hashed()); err != nil {
			return err
		}
	}
	return tx.with(table, func(used *txTable) error {
		for _, m := range batch {
			used.write(m)
		}
		return nil
	})
}

// conclude commits the run, or only validates it if it has failed. It reports false after a conflict.
func (tx *Tx) conclude(ctx context.Context, hasSucceeded bool, beganMs uint64, held *turns) (bool, error) {
	tx.mu.Lock()
	tx.hasEnded = true
	tx.mu.Unlock()
	slices.SortFunc(tx.tables, func(a, b *txTable) int { return cmp.Compare(a.id, b.id) })
	c := newCommit(tx.tables, hasSucceeded, beganMs, held)
	if !c.writes && tx.views <= 1 {
		return true, nil
	}
	if err := c.refusal(); err != nil {
		return false, err
	}
	if !c.writes {
		if verdict, err := c.validate(ctx); err != nil || verdict != pb.ValidateResponse_UNKNOWN {
			return verdict == pb.ValidateResponse_UNCHANGED, err
		}
	}
	answer, err := c.send(ctx)
	return answer.GetOutcome() == pb.CommitResponse_COMMITTED, err
}
