package undb

import (
	"slices"

	"undb.io/sdk-go/internal/keys"
)

const (
	// The limits of one recentWrites. An entry is counted as its key plus recentEntryBytes.
	recentBytesMax   = 2 << 20
	recentEntryBytes = 96
	recentRangesMax  = 16
)

// writeMark says when a write happened at its site. The write has arrived wherever the link has passed either value.
type writeMark struct {
	// position is a position of the shard's change stream that covers the write.
	position uint64
	// timeMs is the site's time after the write. Unlike a position, it also advances in idle shards.
	timeMs uint64
	// isCommit is set for a transaction. Shards apply it at later positions, so only the time shows that it has arrived.
	isCommit bool
}

// markAt returns a mark that covers the writes of every shard up to a time.
func markAt(timeMs uint64) writeMark { return writeMark{timeMs << positionTimeShift, timeMs, false} }

// join returns a mark that covers both marks.
func (m writeMark) join(other writeMark) writeMark {
	return writeMark{max(m.position, other.position), max(m.timeMs, other.timeMs), m.isCommit || other.isCommit}
}

// keyWrite is the latest write to one key.
type keyWrite struct {
	mark writeMark
	// shard is the id of the shard that applied the write.
	shard uint64
	// version is the record's version after the write, or 0 if there was no record.
	version uint64
}

// rangeWrite says that any key of a range may have been written, up to a mark.
type rangeWrite struct {
	span keys.Range
	mark writeMark
}

func (w rangeWrite) join(other rangeWrite) rangeWrite {
	return rangeWrite{w.span.Hull(other.span), w.mark.join(other.mark)}
}

// recentWrites holds a client's writes at one site that may not have reached the other site. It stays within its limits by
// merging entries into ranges, so a write can become less precisely known but is never dropped before it has arrived.
type recentWrites struct {
	keys   map[string]keyWrite
	bytes  int
	ranges []rangeWrite
}

func (r *recentWrites) addKey(key string, write keyWrite) {
	if r.keys == nil {
		r.keys = map[string]keyWrite{}
	}
	known, isKnown := r.keys[key]
	if !isKnown {
		r.bytes += recentEntryBytes + len(key)
	}
	r.keys[key] = keyWrite{write.mark.join(known.mark), write.shard, max(write.version, known.version)}
	for r.bytes > recentBytesMax {
		r.mergeOlderHalf()
	}
}

func (r *recentWrites) removeKey(key string) {
	delete(r.keys, key)
	r.bytes -= recentEntryBytes + len(key)
}

// mergeOlderHalf replaces at least half of the keys with one range.
func (r *recentWrites) mergeOlderHalf() {
	times := make([]uint64, 0, len(r.keys))
	for _, write := range r.keys {
		times = append(times, write.mark.timeMs)
	}
	slices.Sort(times)
	median := times[len(times)/2]
	var first, last string
	var mark writeMark
	for key, write := range r.keys {
		if write.mark.timeMs > median {
			continue
		}
		// No encoded key is empty.
		if first == "" || key < first {
			first = key
		}
		last, mark = max(last, key), mark.join(write.mark)
		r.removeKey(key)
	}
	r.addRange(rangeWrite{keys.Only(first).Hull(keys.Only(last)), mark})
}

// addRange merges the two oldest ranges if there are too many.
func (r *recentWrites) addRange(write rangeWrite) {
	if r.ranges = append(r.ranges, write); len(r.ranges) > recentRangesMax {
		r.ranges = slices.Replace(r.ranges, 0, 2, r.ranges[0].join(r.ranges[1]))
	}
}

// touching returns the writes to the keys of a call, except for those to single keys that isReplaced accepts. Every returned range
// is within the call's own keys, because a user may have no right to ask about any others.
func (r *recentWrites) touching(f *footprint, isReplaced func(key string, mark writeMark) bool) (writes []rangeWrite) {
	for _, key := range f.keys {
		mark := r.keys[key].mark
		for _, write := range r.ranges {
			if write.span.Contains(key) {
				mark = mark.join(write.mark)
			}
		}
		if mark != (writeMark{}) && !isReplaced(key, mark) {
			writes = append(writes, rangeWrite{keys.Only(key), mark})
		}
	}
	if f.keys != nil {
		return writes
	}
	// Each shard has its own positions, so only the writes of one shard are checked together.
	byShard := map[uint64]int{}
	for key, write := range r.keys {
		if !f.span.Contains(key) || isReplaced(key, write.mark) {
			continue
		}
		one := rangeWrite{keys.Only(key), write.mark}
		if i, ok := byShard[write.shard]; ok {
			writes[i] = writes[i].join(one)
		} else {
			byShard[write.shard], writes = len(writes), append(writes, one)
		}
	}
	for _, write := range r.ranges {
		if span := write.span.Intersect(f.span); !span.Empty() {
			writes = append(writes, rangeWrite{span, write.mark})
		}
	}
	return writes
}

// forget removes the entries that are covered by writes that have arrived. A key that was written again in the meantime stays.
func (r *recentWrites) forget(arrived rangeWrite) {
	covers := func(mark writeMark) bool { return arrived.mark.join(mark) == arrived.mark }
	if key := arrived.span.Start; arrived.span == keys.Only(key) {
		if write, ok := r.keys[key]; ok && covers(write.mark) {
			r.removeKey(key)
		}
		return
	}
	for key, write := range r.keys {
		if arrived.span.Contains(key) && covers(write.mark) {
			r.removeKey(key)
		}
	}
	r.ranges = slices.DeleteFunc(r.ranges, func(write rangeWrite) bool { return arrived.join(write) == arrived })
}

// postpone makes every entry cover a later mark too.
func (r *recentWrites) postpone(to writeMark) {
	for key, write := range r.keys {
		write.mark = write.mark.join(to)
		r.keys[key] = write
	}
	for i := range r.ranges {
		r.ranges[i].mark = r.ranges[i].mark.join(to)
	}
}
