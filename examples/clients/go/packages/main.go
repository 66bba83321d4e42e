// Command packages imports a Debian package index from standard input, and reads it back: packages TABLE.
//
// It takes its connection from UNDB_ENDPOINT, UNDB_TOKEN_FILE and UNDB_CA_FILE, as the undb command does.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"slices"
	"strings"

	undb "undb.io/sdk-go"
)

func main() {
	if err := run(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	if len(os.Args) != 2 {
		return errors.New("usage: packages TABLE <Packages")
	}
	index, err := io.ReadAll(os.Stdin)
	if err != nil {
		return err
	}
	client, err := undb.Connect(ctx, undb.Config{
		Endpoints: []string{cmp.Or(os.Getenv("UNDB_ENDPOINT"), "127.0.0.1:7380")},
		TokenFile: os.Getenv("UNDB_TOKEN_FILE"),
		CAFile:    os.Getenv("UNDB_CA_FILE"),
	})
	if err != nil {
		return err
	}
	defer client.Close()
	table, err := client.Table(ctx, os.Args[1])
	if err != nil {
		return err
	}

	stanzas := map[undb.Key]string{}
	var puts []undb.Mutation
	for stanza := range strings.SplitSeq(string(index), "\n\n") {
		if stanza = strings.TrimSpace(stanza); stanza != "" {
			key := undb.Key{Hash: field(stanza, "Package"), Sort: field(stanza, "Version")}
			stanzas[key], puts = stanza, append(puts, undb.Put(key, []byte(stanza)))
		}
	}
	for part := range slices.Chunk(puts, 5000) {
		if _, err := table.WriteMany(ctx, part...); err != nil {
			return err
		}
	}

	equal := 0
	for record, err := range table.Scan(ctx, undb.ScanOptions{}) {
		if err != nil {
			return err
		}
		if stanza, ok := stanzas[record.Key]; ok && stanza == string(record.Value) {
			equal++
		}
	}
	if equal != len(stanzas) {
		return fmt.Errorf("only %d of %d packages were read back", equal, len(stanzas))
	}
	fmt.Println(equal, "packages were written and read back")
	return nil
}

func field(stanza, name string) string {
	_, rest, _ := strings.Cut("\n"+stanza, "\n"+name+": ")
	value, _, _ := strings.Cut(rest, "\n")
	return value
}
