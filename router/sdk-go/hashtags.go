package undb

// This file has everything that the SDK knows about the keys that version 0.1.2 stored under their hash tags
// (docs/internals/conversions.md). While the proxies move those records to their names, a get looks at both forms, and any other
// call that could miss such a record waits for its move.

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"undb.io/sdk-go/internal/keys"
	"undb.io/sdk-go/internal/pb"
)

const (
	// taggedMark begins the sort key of a record that is stored under a hash tag.
	taggedMark        = "\x02"
	conversionPolling = 50 * time.Millisecond
)

// underTag returns the tagged form of a key. The tag is the text between the first "{" and the next "}", unless that is empty.
func underTag(name Key) Key {
	_, opened, _ := strings.Cut(name.Hash, "{")
	if tag, _, isClosed := strings.Cut(opened, "}"); isClosed && tag != "" {
		return Key{tag, taggedMark + keys.Encode(false, name.Hash, name.Sort)}
	}
	return name
}

// nameOf is the inverse of underTag.
func nameOf(stored Key) Key {
	if inner, isMarked := strings.CutPrefix(stored.Sort, taggedMark); isMarked {
		if hash, sort, ok := keys.Decode(false, inner); ok && underTag(Key{hash, sort}) == stored {
			return Key{hash, sort}
		}
	}
	return stored
}

// isConverting reports whether this handle's calls must consider the tagged form of a name.
func (t *Table) isConverting() bool {
	return t.live.route.Load().IsConverting && !t.isConverter && t.consistency != pb.Consistency_PINNED
}

// isLeftOver reports whether a key is the tagged form of a record that has moved, or is about to move, to its name.
func (t *Table) isLeftOver(key Key) bool {
	routes := t.live.route.Load()
	return (routes.IsConverting || routes.HadHashTags) && nameOf(key) != key
}

// taggedRecords returns the records that these encoded keys still have in the tagged form, by their indexes.
func (t *Table) taggedRecords(ctx context.Context, encoded []string, noValue bool) (map[int]*pb.MaybeRecord, error) {
	converter, found := *t, map[int]*pb.MaybeRecord{}
	converter.isConverter = true
	for i, key := range encoded {
		hash, sort, _ := keys.Decode(t.hashed(), key)
		tagged := underTag(Key{hash, sort})
		if tagged.Hash == hash {
			continue
		}
		response, err := converter.getEncoded(ctx, []string{keys.Encode(t.hashed(), tagged.Hash, tagged.Sort)}, noValue, false)
		if errors.Is(err, ErrPermissionDenied) {
			return nil, t.awaitConversion(ctx)
		} else if err != nil {
			return nil, err
		}
		if result := response.GetRecords()[0]; result.GetRecord() != nil {
			found[i] = result
		}
	}
	return found, nil
}

// getBothForms is getEncoded for a table that is being converted.
func (t *Table) getBothForms(ctx context.Context, encoded []string, noValue, wantsChecks bool) (*pb.GetResponse, error) {
	tagged, err := t.taggedRecords(ctx, encoded, noValue)
	if err != nil {
		return nil, err
	}
	found, err := t.getLiteral(ctx, encoded, noValue, wantsChecks)
	if err != nil {
		return nil, err
	}
	for i, result := range tagged {
		if wantsChecks || found.Records[i].GetRecord() != nil {
			if err := t.awaitMoves(ctx, encoded); err != nil {
				return nil, err
			}
			return t.getLiteral(ctx, encoded, noValue, wantsChecks)
		}
		found.Records[i] = result
	}
	return found, nil
}

// awaitMoves waits until none of these encoded keys has a record in the tagged form.
func (t *Table) awaitMoves(ctx context.Context, encoded []string) error {
	primary := forTransaction(t)
	return t.awaitWhileConverting(ctx, func() (bool, error) {
		tagged, err := primary.taggedRecords(ctx, encoded, true)
		return len(tagged) == 0, err
	})
}

// awaitWrites is awaitMoves for the keys of mutations.
func (t *Table) awaitWrites(ctx context.Context, batch ...[]encodedMutation) error {
	if !t.isConverting() {
		return nil
	}
	var encoded []string
	for _, m := range slices.Concat(batch...) {
		encoded = append(encoded, m.encoded)
	}
	return t.awaitMoves(ctx, encoded)
}

// awaitSpan waits until a scan of the span cannot miss a record.
func (t *Table) awaitSpan(ctx context.Context, span Span) error {
	if isOneKey := !span.needsOrder && span.hash != ""; isOneKey && underTag(K(span.hash)).Sort == "" {
		return nil
	}
	return t.awaitConversion(ctx)
}

func (t *Table) awaitConversion(ctx context.Context) error {
	return t.awaitWhileConverting(ctx, func() (bool, error) { return !t.live.route.Load().ExpectsTaggedKeys, nil })
}

func (t *Table) awaitWhileConverting(ctx context.Context, isDone func() (bool, error)) error {
	var deadline time.Time
	for t.isConverting() {
		if done, err := isDone(); done || err != nil {
			return err
		}
		if deadline.IsZero() {
			deadline = t.live.client.deadline(ctx, time.Now())
		}
		if time.Now().After(deadline) || !sleep(ctx, conversionPolling) {
			return unavailable("table %q is moving its keys with hash tags to their names; try again, or see `undb status`", t.Name())
		}
	}
	return nil
}

// canHoldOtherNames reports whether the stored keys of a span can include tagged keys whose names are outside it.
func (t *Table) canHoldOtherNames(span Span, stored keys.Range) bool {
	if routes := t.live.route.Load(); !routes.HashTags && !routes.IsConverting {
		return false
	}
	firstTagged := keys.Encode(t.hashed(), span.hash, taggedMark)
	return span.needsOrder || (stored.Start < firstTagged && firstTagged < stored.End)
}

// deleteEach deletes the records of a span by their keys, because other records are stored among them. A range deletion between
// those other records could remove one that was written after the scan.
func (t *Table) deleteEach(ctx context.Context, span Span) (int64, error) {
	// Like a range deletion, this runs at the primary site.
	table := &Table{live: t.live, identity: t.identity, sites: pb.SiteRule_SITE_RULE_PRIMARY}
	if t.sites == pb.SiteRule_SITE_RULE_ANY {
		table.sites = t.sites
	}
	names, err := span.encode(false)
	if err != nil {
		return 0, err
	}
	var deleted int64
	for page, err := range table.ScanPages(ctx, ScanOptions{Span: span, KeysOnly: true}) {
		var deletes []Mutation
		for _, record := range page.Records {
			if name := nameOf(record.Key); names.Contains(keys.Encode(false, name.Hash, name.Sort)) {
				deletes = append(deletes, Delete(record.Key))
			}
		}
		existed, failure := table.deletePage(ctx, deletes)
		deleted += int64(existed)
		if err = cmp.Or(err, failure); err != nil {
			return deleted, err
		}
	}
	return deleted, nil
}

// deletePage applies the deletes of keys that were in one shard when they were scanned, and returns how many records existed.
func (t *Table) deletePage(ctx context.Context, deletes []Mutation) (existed int, err error) {
	if len(deletes) == 0 {
		return 0, nil
	}
	batch := make([]encodedMutation, len(deletes))
	for i := range deletes {
		if batch[i], err = deletes[i].encode(t.hashed()); err != nil {
			return 0, err
		}
	}
	results, err := t.writeEncoded(ctx, batch)
	// The shard has split since, or the keys exceed a batch. Nothing was changed.
	if errors.Is(err, errRegroup) || errors.Is(err, ErrTooLarge) {
		// These writes have no order, and a field of a Redis hash can be deleted only after its header.
		for _, wantsTops := range []bool{true, false} {
			isOther := func(m Mutation) bool { return (nameOf(m.key).Sort == "") != wantsTops }
			outcomes, err := t.WriteMany(ctx, slices.DeleteFunc(slices.Clone(deletes), isOther)...)
			existed += len(slices.DeleteFunc(outcomes, func(outcome Outcome) bool { return !outcome.Existed }))
			if err != nil {
				return existed, err
			}
		}
		return existed, nil
	}
	return len(slices.DeleteFunc(results, func(result Result) bool { return !result.Existed })), err
}
