package undb

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

const anyPort = "127.0.0.1:0"

var readyLine = regexp.MustCompile(`(?m)^ready: api ([0-9.:]+),`)

// devSite is an `undb dev` process, which runs the binary that UNDB_BIN names.
type devSite struct {
	binary, dir, api string
	process          *exec.Cmd
}

// newSite prepares a site without starting it. It skips the test if UNDB_BIN is not set.
func newSite(t *testing.T) *devSite {
	binary := os.Getenv("UNDB_BIN")
	if binary == "" {
		t.Skip("set UNDB_BIN to the absolute path of an undb binary to run this test")
	}
	s := &devSite{binary: binary, dir: t.TempDir()}
	t.Cleanup(func() {
		s.kill()
		if log, err := os.ReadFile(filepath.Join(s.dir, "log")); t.Failed() && err == nil {
			t.Logf("the end of the log of %s:\n%s", s.api, log[max(len(log)-2000, 0):])
		}
	})
	return s
}

// startSites starts two sites, and waits until both are ready.
func startSites(t *testing.T, first, second *devSite) (*devSite, *devSite) {
	first.start(t)
	second.start(t)
	first.awaitReady(t)
	second.awaitReady(t)
	return first, second
}

// start lets the site choose new ports each time, so other sites cannot reach a site that was restarted.
func (s *devSite) start(t *testing.T) {
	log, err := os.Create(filepath.Join(s.dir, "log"))
	check(t, err)
	defer log.Close()
	s.process = exec.Command(s.binary, "dev", "--dir", filepath.Join(s.dir, "data"), "--stores", "1",
		"--api", anyPort, "--resp", anyPort, "--http", anyPort, "--link", anyPort)
	s.process.Stdout, s.process.Stderr = log, log
	check(t, s.process.Start())
}

func (s *devSite) kill() {
	if s.process != nil && s.process.Process != nil {
		_ = s.process.Process.Kill()
		_ = s.process.Wait()
	}
	s.process = nil
}

// awaitReady waits until the site has printed its address.
func (s *devSite) awaitReady(t *testing.T) {
	t.Helper()
	eventually(t, func(context.Context) error {
		log, err := os.ReadFile(filepath.Join(s.dir, "log"))
		check(t, err)
		found := readyLine.FindSubmatch(log)
		if found == nil {
			return errors.New("the site is not ready")
		}
		s.api = string(found[1])
		return nil
	})
}

func (s *devSite) config(others ...*devSite) Config {
	config := Config{Endpoints: []string{s.api}}
	for _, other := range others {
		config.Sites = append(config.Sites, other.config())
	}
	return config
}

// open opens a table with a new client that knows the given other sites.
func (s *devSite) open(t *testing.T, name string, others ...*devSite) *Table {
	t.Helper()
	client, err := Connect(t.Context(), s.config(others...))
	check(t, err)
	t.Cleanup(func() { _ = client.Close() })
	table, err := client.Table(t.Context(), name)
	check(t, err)
	return table
}

// run runs an undb command against the site.
func (s *devSite) run(t *testing.T, input string, arguments ...string) {
	t.Helper()
	command := exec.CommandContext(t.Context(), s.binary, append(arguments, "--endpoint", s.api)...)
	command.Stdin = strings.NewReader(input)
	if output, err := command.CombinedOutput(); err != nil {
		t.Fatalf("undb %s: %v\n%s", strings.Join(arguments, " "), err, output)
	}
}

// link creates a table with two shards at this site, and links it to another site.
func (s *devSite) link(t *testing.T, name string, to *devSite, flags ...string) {
	t.Helper()
	const manifest = "{apiVersion: undb.io/v1alpha1, kind: Table, metadata: {name: %s}, " +
		"spec: {replication: {factor: 1}, partitioning: {type: range, splitKeys: [m]}}}"
	s.run(t, fmt.Sprintf(manifest, name), "apply", "-f", "-")
	s.run(t, "", append([]string{"link", "add", name, "--to", to.api}, flags...)...)
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// eventually repeats an attempt until it succeeds, for up to a minute.
func eventually(t *testing.T, attempt func(context.Context) error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for err := attempt(ctx); err != nil; err = attempt(ctx) {
		if !sleep(ctx, 50*time.Millisecond) {
			t.Fatal(err)
		}
	}
}
