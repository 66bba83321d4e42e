package undb

import (
	"fmt"
	"testing"

	"undb.io/sdk-go/internal/keys"
)

func neverReplaced(string, writeMark) bool { return false }

func TestRecentWritesAreBoundedAndStayCovered(t *testing.T) {
	const count = 50_000
	var recent recentWrites
	key := func(n uint64) string { return fmt.Sprintf("%0500d", n*7919%count) }
	mark := func(n uint64) writeMark { return writeMark{n + 1, n / 7, false} }
	for n := range uint64(count) {
		recent.addKey(key(n), keyWrite{mark: mark(n)})
		if len(recent.keys)*(recentEntryBytes+500) > recentBytesMax || len(recent.ranges) > recentRangesMax {
			t.Fatalf("%d keys and %d ranges exceed the limits", len(recent.keys), len(recent.ranges))
		}
	}
	for n := range uint64(count) {
		found := recent.touching(&footprint{keys: []string{key(n)}}, neverReplaced)
		if len(found) != 1 || found[0].mark.join(mark(n)) != found[0].mark {
			t.Fatalf("write %d is not covered by %v", n, found)
		}
	}
	recent.forget(rangeWrite{mark: mark(count)})
	if len(recent.keys) != 0 || len(recent.ranges) != 0 || recent.bytes != 0 {
		t.Errorf("%d keys, %d ranges and %d bytes are left", len(recent.keys), len(recent.ranges), recent.bytes)
	}
}

func TestAnArrivalRemovesOnlyTheWritesThatItCovers(t *testing.T) {
	var recent recentWrites
	recent.addKey("k", keyWrite{mark: markAt(1)})
	recent.addKey("k", keyWrite{mark: markAt(2)})
	recent.addRange(rangeWrite{keys.Range{Start: "a", End: "c"}, markAt(1)})
	recent.forget(rangeWrite{keys.Only("k"), markAt(1)})
	recent.forget(rangeWrite{keys.Range{Start: "b"}, markAt(1)})
	if left := recent.touching(&footprint{}, neverReplaced); len(left) != 2 {
		t.Errorf("got %v, want the key and the range", left)
	}
}
