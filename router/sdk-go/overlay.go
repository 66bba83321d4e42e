package undb

import (
	"maps"
	"slices"
	"strconv"
	"time"

	"undb.io/sdk-go/internal/keys"
	"undb.io/sdk-go/internal/pb"
)

// overlay is what a transaction has read from one table, and its own writes on top of that. Its maps are by encoded key.
//
// The first read of a key counts. If a later scan finds something else there, their checks cannot both hold.
type overlay struct {
	// read has nil for a key without a record.
	read map[string]*Record
	// Keys of the scanned ranges that read lacks were absent.
	scanned []keys.Range
	writes  map[string][]encodedMutation
}

func newOverlay() overlay {
	return overlay{read: map[string]*Record{}, writes: map[string][]encodedMutation{}}
}

// isBlind reports whether the result of a mutation is independent of the record before it.
func isBlind(m encodedMutation) bool {
	return m.wire.GetDelete() != nil || (m.wire.GetPut() != nil && !m.wire.GetPut().GetKeepTtl())
}

func (o *overlay) wasRead(key string) bool {
	_, ok := o.read[key]
	return ok || slices.ContainsFunc(o.scanned, func(r keys.Range) bool { return r.Contains(key) })
}

// knows reports whether get can answer without a read of the key.
func (o *overlay) knows(key string) bool {
	return slices.ContainsFunc(o.writes[key], isBlind) || o.wasRead(key)
}

func (o *overlay) recordGet(key string, found *Record) {
	if !o.wasRead(key) {
		o.read[key] = found
	}
}

// recordScan records a page, and returns the keys that can have a record in its range.
func (o *overlay) recordScan(passed keys.Range, found map[string]*Record) []string {
	visible := map[string]bool{}
	for key, record := range found {
		o.recordGet(key, record)
	}
	if n := len(o.scanned) - 1; n >= 0 && (isFollowedBy(o.scanned[n], passed) || isFollowedBy(passed, o.scanned[n])) {
		o.scanned[n] = o.scanned[n].Hull(passed)
	} else {
		o.scanned = append(o.scanned, passed)
	}
	for key := range o.read {
		if passed.Contains(key) {
			visible[key] = true
		}
	}
	for key := range o.writes {
		if passed.Contains(key) {
			visible[key] = true
		}
	}
	return slices.Sorted(maps.Keys(visible))
}

func isFollowedBy(a, b keys.Range) bool { return a.End != "" && a.End == b.Start }

func (o *overlay) write(m encodedMutation) {
	if isBlind(m) {
		delete(o.writes, m.encoded)
	}
	o.writes[m.encoded] = append(o.writes[m.encoded], m)
}

// get returns a copy of the record as the transaction sees it, or nil. Lifetimes count from nowMs.
func (o *overlay) get(key string, nowMs uint64) (record *Record, err error) {
	record = o.read[key]
	for _, m := range o.writes[key] {
		if record, err = predict(record, m, nowMs); err != nil {
			return nil, err
		}
	}
	if record == nil {
		return nil, nil
	}
	copied := *record
	copied.Value = slices.Clone(record.Value)
	return &copied, nil
}

// predict returns what a store makes of a mutation. The version and a table's default TTL are unknown until the commit.
func predict(before *Record, m encodedMutation, nowMs uint64) (*Record, error) {
	after := Record{Key: m.key}
	if before != nil {
		after.Value, after.Kind, after.ExpiresAt = before.Value, before.Kind, before.ExpiresAt
	}
	// setExpiry reports false if the record expires at once.
	setExpiry := func(ttlMs, atMs uint64) bool {
		if ttlMs != 0 {
			atMs = nowMs + ttlMs
		}
		if after.ExpiresAt = (time.Time{}); atMs != 0 {
			after.ExpiresAt = time.UnixMilli(int64(min(atMs, 1<<62)))
		}
		return atMs == 0 || atMs > nowMs
	}
	switch op := m.wire.GetOp().(type) {
	case *pb.Mutation_Put:
		after.Value, after.Kind = op.Put.GetValue(), 0
		if !op.Put.GetKeepTtl() && !setExpiry(op.Put.GetTtlMs(), op.Put.GetExpireAtMs()) {
			return nil, nil
		}
	case *pb.Mutation_SetExpiry:
		if before == nil || !setExpiry(op.SetExpiry.GetTtlMs(), op.SetExpiry.GetExpireAtMs()) {
			return nil, nil
		}
	case *pb.Mutation_Increment:
		sum, err := incremented(before, op.Increment)
		if err != nil {
			return nil, err
		}
		if after.Value = strconv.AppendInt(nil, sum, 10); before == nil {
			setExpiry(op.Increment.GetTtlMs(), 0)
		}
	default:
		return nil, nil
	}
	after.Size = len(after.Value)
	if m.wire.GetSetExpiry() != nil {
		// The value of a Redis collection is not read.
		after.Size = before.Size
	}
	return &after, nil
}

func incremented(before *Record, increment *pb.Increment) (int64, error) {
	number := increment.GetInitial()
	if before != nil {
		if before.Kind != 0 {
			return 0, newError(pb.ErrorCode_WRONG_KIND, "the record is not a plain value")
		}
		var err error
		if number, err = strconv.ParseInt(string(before.Value), 10, 64); err != nil || strconv.FormatInt(number, 10) != string(before.Value) {
			return 0, newError(pb.ErrorCode_NOT_AN_INTEGER, "the value is not an integer of 64 bits in decimal")
		}
	}
	sum := number + increment.GetBy()
	if (sum < number) != (increment.GetBy() < 0) {
		return 0, newError(pb.ErrorCode_OVERFLOW, "the sum does not fit an integer of 64 bits")
	}
	return sum, nil
}
