// Command visits counts its own runs in the table visits. It is the application of the Kubernetes quickstart.
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	undb "undb.io/sdk-go"
)

func main() {
	if err := run(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	client, err := undb.Connect(ctx, undb.Config{
		Endpoints: []string{os.Getenv("UNDB_ENDPOINT")},
		TokenFile: os.Getenv("UNDB_TOKEN_FILE"),
		CAFile:    os.Getenv("UNDB_CA_FILE"),
	})
	if err != nil {
		return err
	}
	defer client.Close()
	table, err := client.Table(ctx, "visits")
	if err != nil {
		return err
	}
	count, err := table.Increment(ctx, undb.K("home"), 1)
	if err != nil {
		return err
	}
	fmt.Println("this is visit number", count)
	return nil
}
