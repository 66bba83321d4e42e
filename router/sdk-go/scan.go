package undb

import (
	"cmp"
	"context"
	"iter"
	"math"

	"undb.io/sdk-go/internal/keys"
	"undb.io/sdk-go/internal/pb"
	"undb.io/sdk-go/internal/route"
)

const (
	defaultPageSize = 1000
	pageSizeMax     = 10_000
)

// ScanOptions says what to scan. The zero value scans the whole table in ascending order.
type ScanOptions struct {
	Span    Span
	Reverse bool
	// KeysOnly leaves out the values.
	KeysOnly bool
	// PageSize is the most records in one request: 1,000 by default, and at most 10,000.
	PageSize int
	// Cursor continues a scan with the same span and direction after a [Page].
	Cursor []byte
	// Limit ends the scan after this many records. 0 means no limit. The cursor of the last page continues after them.
	Limit int
}

// Page is records that were read at one moment.
type Page struct {
	Records []Record
	// Cursor continues the scan after this page. It is nil if the span has no more records.
	Cursor []byte
}

// Scan iterates over records in key order, and ends after an error. It is not a snapshot, but returns each record that exists
// throughout exactly once. If the context has no deadline, each page has the client's timeout. If the table is deleted meanwhile,
// the scan ends with [ErrTableNotFound], even if another table has taken its name. So does a scan that resumes from its cursor.
func (t *Table) Scan(ctx context.Context, options ScanOptions) iter.Seq2[Record, error] {
	return func(yield func(Record, error) bool) {
		for page, err := range t.ScanPages(ctx, options) {
			if err != nil {
				yield(Record{}, err)
				return
			}
			for _, record := range page.Records {
				if !yield(record, nil) {
					return
				}
			}
		}
	}
}

// ScanPages is like [Table.Scan], but yields pages with their cursors. Only the last page can be empty.
func (t *Table) ScanPages(ctx context.Context, options ScanOptions) iter.Seq2[Page, error] {
	return func(yield func(Page, error) bool) {
		t, options := t.pinned(), options
		left, err := t.beginScan(ctx, &options)
		for wanted := cmp.Or(options.Limit, math.MaxInt); err == nil && !left.Empty() && wanted > 0; {
			var page Page
			if page, err = t.limitedPage(ctx, options, left, wanted); err != nil {
				break
			}
			wanted -= len(page.Records)
			left, page.Cursor = options.from(left, page.Cursor), t.identity.cursorAt(page.Cursor)
			if (len(page.Records) > 0 || page.Cursor == nil) && (!yield(page, nil) || page.Cursor == nil) {
				return
			}
		}
		if err != nil {
			yield(Page{}, err)
		}
	}
}

// limitedPage returns at most wanted records from the first page of left.
func (t *Table) limitedPage(ctx context.Context, options ScanOptions, left keys.Range, wanted int) (Page, error) {
	options.PageSize = min(wanted, cmp.Or(max(options.PageSize, 0), defaultPageSize))
	page, _, err := t.scanPage(ctx, &options, left, false)
	return page, cmp.Or(err, t.refuseScannedPagedStrings(page.Records))
}

// beginScan returns the keys that a scan has not passed yet. The table must be pinned.
func (t *Table) beginScan(ctx context.Context, options *ScanOptions) (keys.Range, error) {
	if options.Limit < 0 {
		return keys.Range{}, invalid("ScanOptions.Limit is negative")
	}
	all, err := options.Span.encode(t.hashed())
	if err != nil {
		return keys.Range{}, err
	}
	options.Cursor = t.identity.acceptCursor(options.Cursor)
	left, err := options.remaining(all)
	return left, cmp.Or(err, t.awaitSpan(ctx, options.Span))
}

func (o *ScanOptions) remaining(all keys.Range) (keys.Range, error) {
	if len(o.Cursor) == 0 {
		return all, nil
	}
	if !all.Contains(string(o.Cursor)) && string(o.Cursor) != all.End {
		return all, invalid("the cursor belongs to a scan of other keys; give the same span as before")
	}
	return o.from(all, o.Cursor), nil
}

func (o *ScanOptions) from(left keys.Range, cursor []byte) keys.Range {
	if o.Reverse {
		return keys.Range{Start: left.Start, End: string(cursor)}
	}
	return keys.Range{Start: string(cursor), End: left.End}
}

func (t *Table) scanPage(ctx context.Context, options *ScanOptions, left keys.Range, wantsCheck bool) (Page, served, error) {
	scan := &pb.ScanRequest{
		Reverse: options.Reverse, KeysOnly: options.KeysOnly, Limit: uint32(min(max(options.PageSize, 0), pageSizeMax)),
		Consistency: t.consistency, StalenessMs: t.stalenessMs, Sites: t.sites, WantsCheck: wantsCheck, Moment: t.live.viewID(),
	}
	read := call{key: left.Start, before: options.Reverse, build: func(shard *route.Shard, request *pb.KvRequest) bool {
		scan.Range, request.Op = rangeToWire(left.Intersect(shard.Range)), &pb.KvRequest_Scan{Scan: scan}
		return true
	}}
	if options.Reverse {
		read.key = left.End
	}
	result, err := t.repeatable(ctx, read, &footprint{span: left}, &scan.Sites)
	if err != nil {
		return Page{}, served{}, err
	}
	sent := result.response.GetScan()
	if sent == nil {
		return Page{}, served{}, invalidResponse()
	}
	page, hashed := Page{Records: make([]Record, 0, len(sent.GetRecords()))}, t.hashed()
	for _, one := range sent.GetRecords() {
		if record, ok := keyedRecord(hashed, one); ok && !t.isLeftOver(record.Key) {
			page.Records = append(page.Records, record)
		}
	}
	// The shard that answered decides where the scan continues, because it may have split since the call began.
	boundary := result.shard.Range.End
	if options.Reverse {
		boundary = result.shard.Range.Start
	}
	if next := []byte(cmp.Or(string(sent.GetNext()), boundary)); len(next) > 0 && !options.from(left, next).Empty() {
		page.Cursor = next
	}
	return page, result, nil
}
