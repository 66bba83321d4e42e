package undb

import (
	"encoding/base64"
	"encoding/binary"
	"hash/crc32"
	"slices"
	"sort"
	"strings"

	"google.golang.org/protobuf/proto"

	"undb.io/sdk-go/internal/keys"
	"undb.io/sdk-go/internal/pb"
)

const cursorFormat = 1

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// positions says how far each key of a range has been read. A span ends where the next begins.
type positions struct {
	spans []*pb.ChangePositions_Span
	end   string
}

func uniformPositions(of keys.Range, position uint64) positions {
	return positions{[]*pb.ChangePositions_Span{{Start: []byte(of.Start), Position: position}}, of.End}
}

// positionsOf reports false unless the spans ascend.
func positionsOf(sent *pb.ChangePositions) (positions, bool) {
	p := positions{sent.GetSpans(), string(sent.GetEnd())}
	for i := 1; i < len(p.spans); i++ {
		if p.start(i-1) >= p.start(i) {
			return p, false
		}
	}
	return p, len(p.spans) > 0 && (p.end == "" || p.start(len(p.spans)-1) < p.end)
}

func (p positions) start(i int) string { return string(p.spans[i].GetStart()) }

func (p positions) bounds() keys.Range { return keys.Range{Start: p.start(0), End: p.end} }

func (p positions) toWire() *pb.ChangePositions {
	return &pb.ChangePositions{Spans: p.spans, End: []byte(p.end)}
}

// within returns the positions of a part of the range, which must not be empty.
func (p positions) within(part keys.Range) positions {
	first := sort.Search(len(p.spans), func(i int) bool { return p.start(i) > part.Start })
	last := sort.Search(len(p.spans), func(i int) bool { return part.End != "" && p.start(i) >= part.End })
	within := uniformPositions(part, p.spans[first-1].GetPosition())
	within.spans = append(within.spans, p.spans[first:last]...)
	return within
}

// encodeCursor returns the text that every UNDB client can resume from (docs/reference/protocol.md).
func encodeCursor(clusterID string, tableID uint64, p positions) string {
	p.spans = slices.CompactFunc(slices.Clone(p.spans), func(a, b *pb.ChangePositions_Span) bool { return a.GetPosition() == b.GetPosition() })
	// Only a string that is not UTF-8 can fail, and the cluster id came from a protobuf message.
	body, _ := proto.MarshalOptions{}.MarshalAppend([]byte{cursorFormat}, &pb.ChangeCursor{ClusterId: clusterID, TableId: tableID, Positions: p.toWire()})
	return base64.RawURLEncoding.EncodeToString(binary.LittleEndian.AppendUint32(body, crc32.Checksum(body, castagnoli)))
}

// decodeCursor refuses a cursor of another cluster, table or span.
func decodeCursor(text, clusterID string, tableID uint64, bounds keys.Range) (positions, error) {
	corrupt := invalid("the cursor is incomplete or corrupt, or is not from a watch")
	bytes, err := base64.RawURLEncoding.DecodeString(strings.TrimSpace(strings.TrimPrefix(text, "\ufeff")))
	end := len(bytes) - crc32.Size
	if err != nil || end < 1 || crc32.Checksum(bytes[:end], castagnoli) != binary.LittleEndian.Uint32(bytes[end:]) {
		return positions{}, corrupt
	}
	if bytes[0] != cursorFormat {
		return positions{}, invalid("the cursor has format %d, but this client reads %d; upgrade the client", bytes[0], cursorFormat)
	}
	cursor := &pb.ChangeCursor{}
	err = proto.Unmarshal(bytes[1:end], cursor)
	switch p, ok := positionsOf(cursor.GetPositions()); {
	case err != nil || !ok:
		return p, corrupt
	case cursor.GetClusterId() != clusterID:
		return p, invalid("the cursor belongs to another cluster")
	case cursor.GetTableId() != tableID:
		return p, invalid("the cursor belongs to another table, or to an earlier table with this name")
	case p.bounds() != bounds:
		return p, invalid("the cursor was made for other keys; give the same span as before")
	default:
		return p, nil
	}
}
