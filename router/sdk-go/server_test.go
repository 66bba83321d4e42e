package undb

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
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
		"a wrong port is named":                  testWrongPort,
		"concurrent gets have their own records": testConcurrentGets,
		"a scan has a limit":                     testScanLimit,
		"an unset span deletes nothing":          testUnsetSpan,
		"a range delete keeps the registry":      testDeleteAroundRegistry,
		"a get of a paged string is refused":     testPagedString,
		"a scan of a replaced table fails":       testReplacedTable,
		"a snapshot keeps its moment":            testSnapshot,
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

func testDeleteAroundRegistry(t *testing.T, site *devSite) {
	site.run(t, "{apiVersion: undb.io/v1alpha1, kind: Table, metadata: {name: literal}, spec: {replication: {factor: 1}}}", "apply", "-f", "-")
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
	ctx, table, key := t.Context(), site.create(t, "paged"), K("doc:{7}")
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
