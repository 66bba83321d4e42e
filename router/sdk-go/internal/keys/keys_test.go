package keys

import (
	"encoding/hex"
	"encoding/json"
	"os"
	"testing"
)

func TestVectors(t *testing.T) {
	file, err := os.ReadFile("../../../../e2e/sdks/keys.json")
	var vectors []map[string]string
	if err != nil || json.Unmarshal(file, &vectors) != nil || len(vectors) == 0 {
		t.Fatalf("cannot read the vectors: %v", err)
	}
	for i, vector := range vectors {
		field := func(name string) string {
			bytes, _ := hex.DecodeString(vector[name])
			return string(bytes)
		}
		for hashed, want := range map[bool]string{false: field("in_range_table"), true: field("in_hash_table")} {
			if got := Encode(hashed, field("hash_key"), field("sort_key")); got != want {
				t.Errorf("vector %d: Encode = %x, want %x", i, got, want)
			}
			if hash, sort, ok := Decode(hashed, want); !ok || hash != field("hash_key") || sort != field("sort_key") {
				t.Errorf("vector %d: Decode = %q, %q, %v", i, hash, sort, ok)
			}
		}
	}
}

func TestDecodeRefusesOtherStrings(t *testing.T) {
	for _, key := range []string{"", "a", "a\x00", "a\x00\x02b\x00\x01", "\x00\x00\x01"} {
		if _, _, ok := Decode(false, key); ok {
			t.Errorf("%q was decoded", key)
		}
	}
}

func TestWithPrefix(t *testing.T) {
	for prefix, end := range map[string]string{"": "", "a": "b", "a\x7f": "a\x80", "a\xff\xff": "b", "\xff": ""} {
		if got := WithPrefix(prefix); got != (Range{prefix, end}) {
			t.Errorf("WithPrefix(%q) = %q", prefix, got)
		}
	}
}
