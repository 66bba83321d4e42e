package undb

import (
	"time"

	"undb.io/sdk-go/internal/keys"
	"undb.io/sdk-go/internal/pb"
)

const (
	keyBytesMax   = 65534
	valueBytesMax = 16 << 20
	// pagedStringKind is the kind of the top record of a Redis string that is stored in pages.
	pagedStringKind = 9
	// registryHashKey is the hash key of the registry from which proxies collect the unused pages of Redis values.
	registryHashKey = "\xffundb:paged"
)

// collectionTypes names the Redis types whose top records the stores send without their values.
var collectionTypes = map[uint32]string{1: "hash", 3: "list", 4: "set", 5: "zset", 6: "stream"}

// rawRecords is sent in every header, so that the stores hide and protect the internal records of Redis values.
var rawRecords = false

// Key identifies a record. Both parts may contain any bytes. Records with the same hash key are always in one shard, ordered by
// their sort keys.
type Key struct{ Hash, Sort string }

// K returns a key without a sort key.
func K(hash string) Key { return Key{Hash: hash} }

func (k Key) encode(hashed bool) (string, error) {
	key := keys.Encode(hashed, k.Hash, k.Sort)
	return key, checkSize("bytes of a key (zero bytes count twice)", len(key), keyBytesMax)
}

// Record is a value and its metadata.
type Record struct {
	Key   Key
	Value []byte
	// Version changes with every write and is never reused. Pass it to [IfVersion].
	Version uint64
	// ExpiresAt is the zero time if the record does not expire.
	ExpiresAt time.Time
	// Kind is 0 for a plain value. Other kinds belong to the Redis and HTTP protocols.
	Kind uint32
	// Size is the length of the value, even if the value was not read.
	Size int
}

func recordOf(key Key, sent *pb.Record) Record {
	record := Record{Key: key, Value: sent.GetValue(), Version: sent.GetVersion(), Kind: sent.GetKind(), Size: int(sent.GetValueLen())}
	if at := sent.GetExpireAtMs(); at != 0 {
		record.ExpiresAt = time.UnixMilli(int64(min(at, 1<<62)))
	}
	return record
}

func optionalRecord(key Key, sent *pb.Record) *Record {
	if sent == nil {
		return nil
	}
	record := recordOf(key, sent)
	return &record
}

// refuseRedisValues fails if a get that asked for the values has found a Redis collection or a paged string.
func (t *Table) refuseRedisValues(records ...*Record) error {
	for _, record := range records {
		if record != nil && len(record.Value) == 0 && record.Size > 0 && collectionTypes[record.Kind] != "" {
			name := nameOf(record.Key)
			return newError(pb.ErrorCode_WRONG_KIND, "key %q of table %q is a Redis %s; read it with a Redis client",
				name.Hash, t.Name(), collectionTypes[record.Kind])
		}
	}
	return t.refusePagedStrings(records...)
}

// refusePagedStrings fails if a record that was read with its value is the top record of a paged string, which only a proxy can
// assemble.
func (t *Table) refusePagedStrings(records ...*Record) error {
	for _, record := range records {
		// A top record begins with the format version 1 and an 8-byte generation. An application can have used the kind otherwise.
		if record == nil || record.Kind != pagedStringKind || len(record.Value) < 9 || record.Value[0] != 1 {
			continue
		}
		if name := nameOf(record.Key); name.Sort == "" {
			return newError(pb.ErrorCode_WRONG_KIND, "key %q of table %q is a Redis string that is stored in pages, which this read "+
				"cannot assemble; get it through a gateway, Redis or HTTP, or rewrite it with SET", name.Hash, t.Name())
		}
	}
	return nil
}

// refuseScannedPagedStrings is like refusePagedStrings, for the records of a scan.
func (t *Table) refuseScannedPagedStrings(records []Record) error {
	for i := range records {
		if err := t.refusePagedStrings(&records[i]); err != nil {
			return err
		}
	}
	return nil
}

// keyedRecord reports false for a key that no client can name, which old stores accepted.
func keyedRecord(hashed bool, sent *pb.Record) (Record, bool) {
	hash, sort, ok := keys.Decode(hashed, string(sent.GetKey()))
	return recordOf(Key{hash, sort}, sent), ok
}

// Span is a part of a table. The zero value reads the whole table, but [Table.DeleteRange] needs [All] for that.
type Span struct {
	needsOrder bool
	// hash is the hash key, or the prefix of the hash keys. It is empty for Between.
	hash   string
	bounds func(hashed bool) keys.Range
	// lacksBounds is set if the span selects the whole table without saying so.
	lacksBounds bool
}

// All returns the whole table. The records of a hash table are in the order of their hashes.
func All() Span { return Span{bounds: func(bool) keys.Range { return keys.Range{} }} }

// Prefix returns the records whose hash key begins with prefix. It needs a table with range partitioning.
func Prefix(prefix string) Span {
	bounds := func(bool) keys.Range { return keys.WithPrefix(keys.Escape(prefix)) }
	return Span{needsOrder: prefix != "", hash: prefix, bounds: bounds, lacksBounds: prefix == ""}
}

// Between returns the records from start inclusive to end exclusive. A zero end means no upper bound. It needs a table with range
// partitioning.
func Between(start, end Key) Span {
	return Span{needsOrder: true, lacksBounds: start == Key{} && end == Key{}, bounds: func(bool) keys.Range {
		bounds := keys.Range{Start: keys.Encode(false, start.Hash, start.Sort)}
		if end != (Key{}) {
			bounds.End = keys.Encode(false, end.Hash, end.Sort)
		}
		return bounds
	}}
}

// Within returns the records of one hash key whose sort key begins with sortPrefix.
func Within(hash, sortPrefix string) Span {
	return Span{hash: hash, bounds: func(hashed bool) keys.Range { return keys.WithPrefix(keys.Encode(hashed, hash, sortPrefix)) }}
}

// SortBetween returns the records of one hash key with sort keys from start inclusive to end exclusive. An empty end means no
// upper bound.
func SortBetween(hash, start, end string) Span {
	return Span{hash: hash, bounds: func(hashed bool) keys.Range {
		bounds := keys.Range{Start: keys.Encode(hashed, hash, start), End: keys.Encode(hashed, hash, end)}
		if end == "" {
			bounds.End = keys.WithPrefix(bounds.End).End
		}
		return bounds
	}}
}

func (s Span) encode(hashed bool) (keys.Range, error) {
	if s.needsOrder && hashed {
		return keys.Range{}, newError(pb.ErrorCode_NOT_SUPPORTED,
			"a hash table has no order between hash keys: use the whole table or one hash key, or a range table")
	}
	if s.bounds == nil {
		return keys.Range{}, nil
	}
	return s.bounds(hashed), nil
}

func rangeToWire(r keys.Range) *pb.KeyRange {
	return &pb.KeyRange{Start: []byte(r.Start), End: []byte(r.End)}
}
