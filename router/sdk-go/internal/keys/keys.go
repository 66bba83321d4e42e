// Package keys encodes a hash key and a sort key as one ordered string (docs/reference/protocol.md).
package keys

import (
	"encoding/binary"
	"strings"

	"github.com/zeebo/xxh3"
)

const (
	terminator  = "\x00\x01"
	escapedZero = "\x00\xff"
	hashLen     = 8
)

// Encode returns the encoded key. Keys of a hashed table begin with the hash of their hash key.
func Encode(hashed bool, hash, sort string) string {
	if !hashed {
		return Escape(hash) + terminator + sort
	}
	var sum [hashLen]byte
	binary.BigEndian.PutUint64(sum[:], xxh3.HashString(hash))
	return string(sum[:]) + Escape(hash) + terminator + sort
}

// Escape returns a hash key, or a prefix of one, as it appears in encoded keys.
func Escape(hash string) string {
	return strings.ReplaceAll(hash, "\x00", escapedZero)
}

// Decode is the inverse of Encode. It reports false for a string that is not an encoded key.
func Decode(hashed bool, key string) (hash, sort string, ok bool) {
	if hashed {
		if len(key) < hashLen {
			return "", "", false
		}
		key = key[hashLen:]
	}
	escaped, sort, ok := strings.Cut(key, terminator)
	if !ok || strings.Count(escaped, "\x00") != strings.Count(escaped, escapedZero) {
		return "", "", false
	}
	return strings.ReplaceAll(escaped, escapedZero, "\x00"), sort, true
}

// Range is the encoded keys from Start inclusive to End exclusive. An empty End means no upper bound.
type Range struct{ Start, End string }

// WithPrefix returns the range of the strings that begin with prefix.
func WithPrefix(prefix string) Range {
	for i := len(prefix) - 1; i >= 0; i-- {
		if prefix[i] != 0xff {
			return Range{prefix, string(append([]byte(prefix[:i]), prefix[i]+1))}
		}
	}
	return Range{Start: prefix}
}

// Only returns the range that contains key and nothing else.
func Only(key string) Range { return Range{key, key + "\x00"} }

// Contains reports whether key is in the range.
func (r Range) Contains(key string) bool {
	return key >= r.Start && (r.End == "" || key < r.End)
}

// Empty reports whether the range has no keys.
func (r Range) Empty() bool {
	return r.End != "" && r.End <= r.Start
}

// Hull returns the smallest range that contains both ranges.
func (r Range) Hull(other Range) Range {
	if r.End != "" && (other.End == "" || other.End > r.End) {
		r.End = other.End
	}
	r.Start = min(r.Start, other.Start)
	return r
}

// Intersect returns the keys that are in both ranges.
func (r Range) Intersect(other Range) Range {
	if r.End == "" || (other.End != "" && other.End < r.End) {
		r.End = other.End
	}
	r.Start = max(r.Start, other.Start)
	return r
}
