package undb

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"undb.io/sdk-go/internal/keys"
)

// taggedMark begins the sort key of a record that is stored under a hash tag (docs/reference/protocol.md).
const taggedMark = "\x02"

// Tagged returns the table with the key names of Redis, HTTP and `undb import`, which store a key such as "user:{42}:cart" under
// its hash tag. All calls then take and return those names, and spans select by them. Records that were written under such a name
// without Tagged are different records, which the result does not see.
//
// A tag can put a key anywhere. [Between], and a [Prefix] that lacks a whole tag, therefore read the keys of the whole table, and
// return records in their stored order. In a table with literal keys, Tagged changes nothing.
func (t *Table) Tagged() *Table {
	tagged := *t
	tagged.wantsTags = true
	return &tagged
}

func (t *Table) usesTags() bool { return t.wantsTags && t.live.route.Load().HashTags }

// hashTag returns the text between the first "{" and the next "}", and whether there are such braces. An empty text is no tag.
func hashTag(name string) (tag string, hasBraces bool) {
	_, opened, _ := strings.Cut(name, "{")
	if tag, _, hasBraces = strings.Cut(opened, "}"); !hasBraces {
		return "", false
	}
	return tag, true
}

// underTag returns the key under which Redis and HTTP store a name.
func underTag(name Key) Key {
	if tag, _ := hashTag(name.Hash); tag != "" {
		return Key{tag, taggedMark + keys.Encode(false, name.Hash, name.Sort)}
	}
	return name
}

// nameOf is the inverse of underTag. It reports false for a key with a tag that was stored literally.
func nameOf(stored Key) (Key, bool) {
	if inner, isMarked := strings.CutPrefix(stored.Sort, taggedMark); isMarked {
		if hash, sort, ok := keys.Decode(false, inner); ok && underTag(Key{hash, sort}) == stored {
			return Key{hash, sort}, true
		}
	}
	return stored, underTag(stored) == stored
}

func (t *Table) storedKey(key Key) Key {
	if t.usesTags() {
		return underTag(key)
	}
	return key
}

func (t *Table) encodeMutation(m Mutation) (encodedMutation, error) {
	name := m.key
	m.key = t.storedKey(name)
	encoded, err := m.encode(t.hashed())
	encoded.key = name
	return encoded, err
}

// selection says where the records of a span are stored.
type selection struct {
	// stored contains all selected records.
	stored keys.Range
	// names is nil unless the table uses tags. It has the selected names, encoded as for a range table.
	names *keys.Range
	// isExact is set if the name of every record in stored is in the span.
	isExact bool
	// isSearch is set if stored is the whole table, although the span is not.
	isSearch bool
}

func (t *Table) selectSpan(span Span) (selection, error) {
	hashed := t.hashed()
	own, err := span.encode(hashed)
	if err != nil || !t.usesTags() {
		return selection{stored: own, isExact: true}, err
	}
	names, _ := span.encode(false)
	s := selection{stored: own, names: &names}
	switch tag, hasBraces := hashTag(span.hash); {
	case own.Empty() || own == keys.Range{}:
		s.isExact = true
	case tag != "":
		// Below the tag, the names keep their order.
		below := keys.Encode(hashed, tag, taggedMark)
		s.stored, s.isExact = keys.Range{Start: below + names.Start, End: below + names.End}, true
	case span.needsOrder && !hasBraces:
		s.stored, s.isSearch = keys.Range{}, true
	}
	return s, nil
}

// name returns the key that the caller sees, and whether the record is selected.
func (s *selection) name(stored Key) (Key, bool) {
	if s.names == nil {
		return stored, true
	}
	name, ok := nameOf(stored)
	return name, ok && s.names.Contains(keys.Encode(false, name.Hash, name.Sort))
}

// filter returns the selected records under their names.
func (s *selection) filter(records []Record) []Record {
	if s.names == nil {
		return records
	}
	selected := records[:0]
	for _, record := range records {
		if name, ok := s.name(record.Key); ok {
			record.Key = name
			selected = append(selected, record)
		}
	}
	return selected
}

// withValues reads the records that a search has found, and leaves out those that have gone since.
func (t *Table) withValues(ctx context.Context, found []Record) ([]Record, error) {
	names := make([]Key, len(found))
	for i, record := range found {
		names[i] = record.Key
	}
	read, err := t.GetMany(ctx, names...)
	records := found[:0]
	for _, record := range read {
		if record != nil {
			records = append(records, *record)
		}
	}
	return records, err
}

// deleteEach deletes the records of a span one by one, because other records are stored among them.
func (t *Table) deleteEach(ctx context.Context, span Span) (int64, error) {
	linearizable := &Table{live: t.live, sites: t.sites, wantsTags: true}
	var deleted int64
	for page, err := range linearizable.ScanPages(ctx, ScanOptions{Span: span, KeysOnly: true}) {
		deletes := make([]Mutation, len(page.Records))
		for i, record := range page.Records {
			deletes[i] = Delete(record.Key)
		}
		outcomes, failure := linearizable.WriteMany(ctx, deletes...)
		deleted += int64(len(slices.DeleteFunc(outcomes, func(outcome Outcome) bool { return !outcome.Existed })))
		if err = cmp.Or(err, failure); err != nil {
			return deleted, err
		}
	}
	return deleted, nil
}
