package undb

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// printedAddress returns an address from the site's ready line.
func (s *devSite) printedAddress(t *testing.T, name string) string {
	log, err := os.ReadFile(filepath.Join(s.dir, "log"))
	check(t, err)
	found := regexp.MustCompile(`(?m)(?:^|^ready:.* )` + name + `:? (?:\w+://)?([0-9.:]+)`).FindSubmatch(log)
	if found == nil {
		t.Fatalf("the site has printed no address for %s", name)
	}
	return string(found[1])
}

func (s *devSite) create(t *testing.T, name string) *Table {
	const manifest = "{apiVersion: undb.io/v1alpha1, kind: Table, metadata: {name: %s}, spec: {replication: {factor: 1}, changes: {}}}"
	s.run(t, fmt.Sprintf(manifest, name), "apply", "-f", "-")
	return s.open(t, name)
}

func equal[T any](t *testing.T, got, want T) {
	t.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// scannedNames returns the hash keys of a scan, and its last cursor. Each record must have its hash key as its value.
func scannedNames(t *testing.T, table *Table, options ScanOptions) (names []string, cursor []byte) {
	t.Helper()
	for page, err := range table.ScanPages(t.Context(), options) {
		check(t, err)
		for _, record := range page.Records {
			equal(t, string(record.Value), record.Key.Hash)
			names = append(names, record.Key.Hash)
		}
		cursor = page.Cursor
	}
	return names, cursor
}

func putNames(t *testing.T, table *Table, names ...string) {
	for _, name := range names {
		_, err := table.Put(t.Context(), K(name), []byte(name))
		check(t, err)
	}
}

func TestSitesAlone(t *testing.T) {
	site := newSite(t)
	site.start(t)
	site.awaitReady(t)
	for name, test := range map[string]func(*testing.T, *devSite){
		"a wrong port is named":                   testWrongPort,
		"concurrent gets have their own records":  testConcurrentGets,
		"a scan has a limit":                      testScanLimit,
		"a batch of two hash keys holds splits":   testSplitHold,
		"an unset span deletes nothing":           testUnsetSpan,
		"a tagged table selects by visible names": testTagged,
		"a range delete spares a matching tag":    testDeleteByName,
		"a range delete keeps the registry":       testDeleteAroundRegistry,
		"a get of a paged string is refused":      testPagedString,
		"a scan of a replaced table fails":        testReplacedTable,
		"a snapshot keeps its moment":             testSnapshot,
	} {
		t.Run(name, func(t *testing.T) { test(t, site) })
	}
}

func testWrongPort(t *testing.T, site *devSite) {
	for printed, protocol := range map[string]string{"redis": "Redis", "http": "HTTP", "graphs": "Bolt"} {
		wrong := site.printedAddress(t, printed)
		_, err := Connect(t.Context(), Config{Endpoints: []string{wrong}})
		if !errors.Is(err, ErrNotSupported) || !strings.Contains(err.Error(), "port for "+protocol) {
			t.Errorf("the %s port: %v", protocol, err)
		}
		client, err := Connect(t.Context(), Config{Endpoints: []string{wrong, site.api}})
		check(t, err)
		check(t, client.Close())
	}
	config := site.config()
	check(t, (&portCheck{&config, 1}).run(t.Context()))

	config.Endpoints = []string{site.printedAddress(t, "redis")}
	ports := portCheck{&config, portProbesMax}
	expired, cancel := context.WithTimeout(t.Context(), 0)
	defer cancel()
	check(t, ports.run(expired))
	equal(t, ports.probesLeft, portProbesMax-1)
}

func testScanLimit(t *testing.T, site *devSite) {
	table := site.create(t, "limited")
	putNames(t, table, "a", "b", "c", "d")
	first, cursor := scannedNames(t, table, ScanOptions{Limit: 3, PageSize: 2})
	rest, _ := scannedNames(t, table, ScanOptions{Limit: 3, Cursor: cursor})
	equal(t, [][]string{first, rest}, [][]string{{"a", "b", "c"}, {"d"}})
}

func testReplacedTable(t *testing.T, site *devSite) {
	table := site.create(t, "replaced")
	pinned := table.pinned()
	putNames(t, pinned, "a", "b", "c")
	var names []string
	var failure error
	for record, err := range table.Scan(t.Context(), ScanOptions{PageSize: 1}) {
		if failure = err; err != nil {
			break
		}
		if names = append(names, record.Key.Hash); len(names) > 1 {
			continue
		}
		old := table.live.route.Load().TableID
		site.run(t, "", "delete", "table", "replaced", "--now")
		site.create(t, "replaced")
		eventually(t, func(ctx context.Context) error {
			if err := table.live.resolve(ctx); err != nil || table.live.route.Load().TableID == old {
				return fmt.Errorf("the handle has not followed the name: %v", err)
			}
			return nil
		})
		putNames(t, table, "z")
	}
	equal(t, []any{names, errors.Is(failure, ErrTableNotFound)}, []any{[]string{"a"}, true})
	// This is what a range delete does that has begun in the old table.
	for _, span := range []Span{All(), Prefix("z")} {
		_, err := pinned.DeleteRange(t.Context(), span)
		equal(t, errors.Is(err, ErrTableNotFound), true)
	}
	names, _ = scannedNames(t, table, ScanOptions{})
	equal(t, names, []string{"z"})
}

func testSplitHold(t *testing.T, site *devSite) {
	table := site.create(t, "held")
	_, err := table.Write(t.Context(), Delete(Key{"a", "1"}), Delete(Key{"a", "2"}))
	check(t, err)
	_, err = table.WriteMany(t.Context(), Put(K("a"), nil), Put(K("b"), nil))
	check(t, err)
	equal(t, table.live.hold.waiting == nil, true)
	_, err = table.Write(t.Context(), Delete(K("a")), Delete(K("b")))
	check(t, err)
	eventually(t, func(context.Context) error {
		if !site.open(t, "held").live.route.Load().HasSplitHold {
			return errors.New("the table has no hold")
		}
		return nil
	})
}

func testUnsetSpan(t *testing.T, site *devSite) {
	table := site.create(t, "emptied")
	putNames(t, table, "a")
	for _, span := range []Span{{}, Prefix(""), Between(Key{}, Key{})} {
		_, err := table.DeleteRange(t.Context(), span)
		wantError(t, err, ErrInvalidArgument)
	}
	deleted, err := table.DeleteRange(t.Context(), All())
	check(t, err)
	equal(t, deleted, 1)
}

func testDeleteByName(t *testing.T, site *devSite) {
	ctx, table := t.Context(), site.create(t, "spared")
	all := []string{"user:{42}:cart", "user:42", "invoice:{user:42}", "user:7", "user:{user:9}"}
	outsideRange, outsideKey := []string{all[0], all[2]}, []string{all[0], all[2], all[3], all[4]}
	for _, test := range []struct {
		span Span
		left []string
	}{
		{Prefix("user:"), outsideRange}, {Between(K("u"), K("v")), outsideRange},
		{Within("user:42", ""), outsideKey}, {SortBetween("user:42", "", ""), outsideKey}, {All(), nil},
	} {
		putNames(t, table.Tagged(), all...)
		deleted, err := table.DeleteRange(ctx, test.span)
		check(t, err)
		left, _ := scannedNames(t, table.Tagged(), ScanOptions{})
		equal(t, []any{deleted, left}, []any{len(all) - len(test.left), test.left})
	}

	putNames(t, table, "a1", "b1")
	if _, err := table.DeletePrefix(ctx, ""); !errors.Is(err, ErrInvalidArgument) {
		t.Errorf("an empty prefix: %v", err)
	}
	deleted, err := table.DeletePrefix(ctx, "a")
	check(t, err)
	left, _ := scannedNames(t, table, ScanOptions{})
	equal(t, []any{deleted, left}, []any{1, []string{"b1"}})
}

func testDeleteAroundRegistry(t *testing.T, site *devSite) {
	site.run(t, "{apiVersion: undb.io/v1alpha1, kind: Table, metadata: {name: literal}, spec: {replication: {factor: 1}, literalKeys: true}}", "apply", "-f", "-")
	table := site.open(t, "literal")
	// A scan does not return real entries of the registry, so a plain record stands in for them.
	putNames(t, table, "a", "z", registryHashKey, "\xff\xff")
	deleted, err := table.DeleteRange(t.Context(), Between(K("m"), Key{}))
	check(t, err)
	left, _ := scannedNames(t, table, ScanOptions{})
	equal(t, []any{deleted, left}, []any{2, []string{"a", registryHashKey}})
	deleted, err = table.DeleteRange(t.Context(), All())
	check(t, err)
	equal(t, deleted, 2)
}

func testPagedString(t *testing.T, site *devSite) {
	ctx, table, key := t.Context(), site.create(t, "paged").Tagged(), K("doc:{7}")
	eventually(t, func(context.Context) error {
		connection, err := net.Dial("tcp", site.printedAddress(t, "redis"))
		check(t, err)
		defer connection.Close()
		replies := bufio.NewScanner(connection)
		for _, command := range []string{"SELECT paged", "SETRANGE " + key.Hash + " 40000 " + strings.Repeat("x", 20_000)} {
			_, err := fmt.Fprintf(connection, "%s\r\n", command)
			check(t, err)
			if !replies.Scan() || strings.HasPrefix(replies.Text(), "-") {
				return fmt.Errorf("%s: %q", command, replies.Text())
			}
		}
		return nil
	})
	_, getErr := table.Get(ctx, key)
	_, manyErr := table.GetMany(ctx, K("other"), key)
	txErr := table.live.client.Transact(ctx, func(tx *Tx) error {
		_, err := tx.Get(ctx, table, key)
		return err
	})
	txScanErr := table.live.client.Transact(ctx, func(tx *Tx) error {
		_, err := tx.Scan(ctx, table, ScanOptions{}, 10)
		return err
	})
	var scanErr error
	for _, err := range table.Scan(ctx, ScanOptions{}) {
		scanErr = err
	}
	for _, err := range []error{getErr, manyErr, txErr, txScanErr, scanErr} {
		if !errors.Is(err, ErrWrongKind) || !strings.Contains(err.Error(), key.Hash) {
			t.Errorf("a get of a paged string: %v", err)
		}
	}

	if _, err := table.Put(ctx, key, nil, IfValue(make([]byte, 60_000))); !errors.Is(err, ErrWrongKind) {
		t.Errorf("a comparison with a paged string: %v", err)
	}

	meta, err := table.Meta(ctx, key)
	check(t, err)
	kinds := []uint32{meta.Kind}
	for record, err := range table.Scan(ctx, ScanOptions{KeysOnly: true}) {
		check(t, err)
		kinds = append(kinds, record.Kind)
	}
	equal(t, kinds, []uint32{pagedStringKind, pagedStringKind})
	if _, err := table.Delete(ctx, key, ReturnPrevious()); !errors.Is(err, ErrWrongKind) {
		t.Errorf("a delete that returns a paged string: %v", err)
	}

	watcher, err := table.Watch(ctx, WatchOptions{FromStart: true})
	check(t, err)
	defer watcher.Close()
	var events []Event
	for len(events) == 0 {
		events, err = watcher.Next(ctx)
		check(t, err)
	}
	for _, event := range events {
		equal(t, []any{event.Record.Key, len(event.Record.Value)}, []any{key, 0})
	}
}

func testTagged(t *testing.T, site *devSite) {
	ctx, plain := t.Context(), site.create(t, "default")
	table := plain.Tagged().AtPrimary()
	watcher, err := table.Watch(ctx, WatchOptions{Span: Prefix("user:")})
	check(t, err)
	defer watcher.Close()
	_, err = plain.Put(ctx, K("user:{42}:cart"), []byte("literal"))
	check(t, err)
	putNames(t, table, "invoice:{user:42}", "user:{42}:cart", "42", "user:{}", "user:{z}")
	users := []string{"user:{42}:cart", "user:{}", "user:{z}"}

	response, err := http.Get("http://" + site.printedAddress(t, "http") + "/v1/tables/default/kv/" + url.PathEscape(users[0]))
	check(t, err)
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	check(t, err)
	equal(t, string(body), users[0])

	var watched []string
	for event, err := range watcher.Events(ctx) {
		check(t, err)
		if watched = append(watched, string(event.Value)); len(watched) == len(users) {
			break
		}
	}
	equal(t, slices.Sorted(slices.Values(watched)), slices.Sorted(slices.Values(users)))

	for _, test := range []struct {
		span Span
		want []string
	}{
		{All(), []string{"42", users[0], "invoice:{user:42}", users[1], users[2]}},
		{Prefix("user:"), users}, {Prefix("user:{4"), users[:1]}, {Prefix("user:{42}"), users[:1]}, {Prefix("user:{}"), users[1:2]},
		{Between(K("u"), K("v")), users}, {Within(users[0], ""), users[:1]}, {SortBetween(users[0], "", "x"), users[:1]},
		{Within("42", ""), []string{"42"}},
	} {
		names, _ := scannedNames(t, table, ScanOptions{Span: test.span})
		equal(t, names, test.want)
	}
	for _, isReverse := range []bool{false, true} {
		first, cursor := scannedNames(t, table, ScanOptions{Span: Prefix("user:"), Reverse: isReverse, Limit: 2})
		rest, _ := scannedNames(t, table, ScanOptions{Span: Prefix("user:"), Reverse: isReverse, Cursor: cursor})
		equal(t, []int{len(first), len(rest)}, []int{2, 1})
	}

	tx := &Tx{client: table.live.client}
	check(t, tx.Put(table, K("new:{42}"), []byte("own")))
	own, err := tx.Get(ctx, plain, underTag(K("new:{42}")))
	check(t, err)
	equal(t, own.Key, Key{"42", "\x02new:{42}\x00\x01"})
	if _, err := tx.Scan(ctx, table, ScanOptions{Span: Prefix("user:")}, 10); !errors.Is(err, ErrNotSupported) {
		t.Errorf("a search in a transaction: %v", err)
	}

	deleted, err := table.DeleteRange(ctx, Prefix("user:"))
	check(t, err)
	left, _ := scannedNames(t, table, ScanOptions{})
	equal(t, []any{deleted, left}, []any{3, []string{"42", "invoice:{user:42}"}})
	literal, err := plain.Get(ctx, K(users[0]))
	check(t, err)
	equal(t, string(literal.Value), "literal")
}
