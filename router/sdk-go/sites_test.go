package undb

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"
)

func put(t *testing.T, table *Table, key, value string, options ...Option) {
	t.Helper()
	_, err := table.Put(t.Context(), K(key), []byte(value), options...)
	check(t, err)
}

func wantSum(t *testing.T, table *Table, key string, want int64) {
	t.Helper()
	if sum, err := table.Increment(t.Context(), K(key), 1); err != nil || sum != want {
		t.Fatalf("the increment of %s gave %d and %v, want %d", key, sum, err, want)
	}
}

// hasValue returns an error unless a key has a value. An empty value stands for a missing record.
func hasValue(ctx context.Context, table *Table, key, want string) error {
	record, err := table.Get(ctx, K(key))
	if (err != nil && !errors.Is(err, ErrNotFound)) || string(record.Value) != want {
		return fmt.Errorf("the read of %s gave %q and %v, want %q", key, record.Value, err, want)
	}
	return nil
}

func wantValue(t *testing.T, table *Table, key, want string) {
	t.Helper()
	check(t, hasValue(t.Context(), table, key, want))
}

func awaitValue(t *testing.T, table *Table, key, want string) {
	t.Helper()
	eventually(t, func(ctx context.Context) error { return hasValue(ctx, table, key, want) })
}

func scanned(ctx context.Context, table *Table, span Span) (string, error) {
	var found []string
	for record, err := range table.Scan(ctx, ScanOptions{Span: span}) {
		if err != nil {
			return "", err
		}
		found = append(found, record.Key.Hash+"="+string(record.Value))
	}
	return strings.Join(found, " "), nil
}

func wantScan(t *testing.T, table *Table, span Span, want string) {
	t.Helper()
	if found, err := scanned(t.Context(), table, span); err != nil || found != want {
		t.Fatalf("the scan gave %q and %v, want %q", found, err, want)
	}
}

// wantUnavailable requires that a call with a short deadline fails with a retryable error that contains a hint.
func wantUnavailable(t *testing.T, hint string, attempt func(context.Context) error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
	defer cancel()
	if err := attempt(ctx); !errors.Is(err, ErrUnavailable) || !strings.Contains(err.Error(), hint) {
		t.Fatalf("got %v, want ErrUnavailable with %q", err, hint)
	}
}

// pause stops a site from receiving the changes of a table, and returns once a write at the sender no longer arrives.
func pause(t *testing.T, name string, receiver, sender *devSite) {
	t.Helper()
	receiver.run(t, "", "link", "pause", name)
	from, to := sender.open(t, name), receiver.open(t, name)
	eventually(t, func(ctx context.Context) error {
		value := time.Now().String()
		put(t, from, "probe", value)
		if sleep(ctx, 500*time.Millisecond); hasValue(ctx, to, "probe", value) == nil {
			return errors.New("the link still delivers changes")
		}
		return nil
	})
}

func TestSitesOwnWrites(t *testing.T) {
	t.Parallel()
	east, west := startSites(t, newSite(t), newSite(t))
	east.link(t, "t", west, "--active")
	primary := east.open(t, "t")

	t.Run("while the link runs", func(t *testing.T) {
		table := west.open(t, "t", east)
		put(t, table.AtPrimary(), "first", "at the primary")
		wantValue(t, primary, "first", "at the primary")
		for i := range int64(10) {
			put(t, table, "n", fmt.Sprint(10*i))
			wantSum(t, table, "n", 10*i+1)
			wantValue(t, table, "n", fmt.Sprint(10*i+1))
		}
	})

	t.Run("while the primary receives nothing", func(t *testing.T) {
		table := west.open(t, "t", east)
		pause(t, "t", east, west)
		put(t, table, "a1", "10")
		wantValue(t, table, "a1", "10")
		wantSum(t, table, "a2", 1)
		for _, attempt := range []func(context.Context) error{
			func(ctx context.Context) error { _, err := table.Increment(ctx, K("a1"), 1); return err },
			func(ctx context.Context) error { _, err := table.Write(ctx, Check(K("a1"), IfAbsent())); return err },
			func(ctx context.Context) error { _, err := table.AtPrimary().Get(ctx, K("a1")); return err },
			func(ctx context.Context) error { _, err := table.DeleteRange(ctx, Prefix("a")); return err },
		} {
			wantUnavailable(t, "undb get links", attempt)
		}
		wantScan(t, table, Prefix("a"), "a1=10 a2=1")

		// The client cannot remember each of these keys.
		var load []Mutation
		for i := range 3 * recentBytesMax / 2000 {
			load = append(load, Put(K(fmt.Sprintf("load%01000d", i)), []byte("5")))
		}
		put(t, table, "load", "5")
		_, err := table.WriteMany(t.Context(), load...)
		check(t, err)
		wantUnavailable(t, "undb get links", func(ctx context.Context) error { _, err := table.Increment(ctx, K("load"), 1); return err })

		east.run(t, "", "link", "resume", "t")
		wantSum(t, table, "a1", 11)
		wantSum(t, table, "load", 6)
	})

	table := west.open(t, "t", east)
	t.Run("while the secondary receives nothing", func(t *testing.T) {
		put(t, primary, "d1", "old")
		awaitValue(t, table, "d1", "old")
		pause(t, "t", west, east)

		wantSum(t, table, "b1", 1)
		wantSum(t, table, "z1", 1)
		wantValue(t, table, "b1", "1")
		wantValue(t, table.AnyStaleness(), "b1", "")
		wantValue(t, table.AtThisSite(), "b1", "")
		records, err := table.GetMany(t.Context(), K("b1"), K("b0"), K("z1"))
		if err != nil || records[0] == nil || records[1] != nil || records[2] == nil {
			t.Fatalf("the multi-get gave %v and %v", records, err)
		}
		put(t, table, "b2", "local")
		wantScan(t, table, Prefix("b"), "b1=1 b2=local")
		wantUnavailable(t, "undb get links", func(ctx context.Context) error {
			_, err := table.Increment(ctx, K("b1"), 1, Locally())
			return err
		})
		if result, err := table.Delete(t.Context(), K("b1")); err != nil || !result.Existed {
			t.Fatalf("the delete gave %+v and %v", result, err)
		}
		wantValue(t, table, "b1", "")

		_, err = table.Write(t.Context(), Put(K("c1"), []byte("x"), IfAbsent()), Put(K("c2"), []byte("y")))
		check(t, err)
		wantValue(t, table, "c2", "y")
		put(t, primary, "c3", "theirs")
		if _, err := table.Put(t.Context(), K("c3"), nil, IfAbsent()); !errors.Is(err, ErrConditionFailed) {
			t.Fatalf("the conditional put gave %v", err)
		}
		wantValue(t, table, "c3", "theirs")

		_, err = table.DeleteRange(t.Context(), Prefix("d"))
		check(t, err)
		wantValue(t, table, "d1", "")
	})

	t.Run("while the primary is down", func(t *testing.T) {
		wantSum(t, table, "e1", 1)
		east.kill()
		wantUnavailable(t, "needs the primary", func(ctx context.Context) error { _, err := table.Get(ctx, K("e1")); return err })
		for _, key := range []string{"e1", "e2", "d1"} {
			put(t, table, key, "local")
			wantValue(t, table, key, "local")
		}
		wantScan(t, table, Prefix("e"), "e1=local e2=local")
	})
}

func TestSitesOwnWritesAcrossSwitchovers(t *testing.T) {
	t.Parallel()
	east, west := startSites(t, newSite(t), newSite(t))
	east.link(t, "t", west, "--active")
	table := west.open(t, "t", east)
	for i, next := range []string{"west", "east"} {
		sum := int64(10 * i)
		put(t, table, "put", fmt.Sprint(sum))
		wantSum(t, table, "n", int64(i+1))
		east.run(t, "", "link", "switch", "t", "--to", next)
		wantSum(t, table, "put", sum+1)
		wantValue(t, table, "put", fmt.Sprint(sum+1))
		wantValue(t, table, "n", fmt.Sprint(i+1))
	}
}

func TestSitesNewClientFindsThePrimary(t *testing.T) {
	t.Parallel()
	east, west := startSites(t, newSite(t), newSite(t))
	east.link(t, "active", west, "--active")
	east.link(t, "standby", west)
	names := []string{"active", "standby"}
	for _, name := range names {
		put(t, east.open(t, name), "n", "1")
		awaitValue(t, west.open(t, name).AtThisSite(), "n", "1")
	}

	t.Run("for a snapshot", func(t *testing.T) { testSnapshotsOfLinkedTables(t, east, west) })

	t.Run("the wait is bounded", func(t *testing.T) {
		listener, err := net.Listen("tcp", anyPort)
		check(t, err)
		defer listener.Close()
		// The port of an outgoing connection stays reserved, and nothing listens on it.
		outgoing, err := net.Dial("tcp", listener.Addr().String())
		check(t, err)
		defer outgoing.Close()
		silent, refusing := &devSite{api: listener.Addr().String()}, &devSite{api: outgoing.LocalAddr().String()}
		wantTime := func(what string, table *Table, shortest, longest time.Duration) {
			t.Helper()
			started := time.Now()
			wantValue(t, table, "n", "1")
			if took := time.Since(started); took < shortest || took > longest {
				t.Errorf("%s took %v, want %v to %v", what, took, shortest, longest)
			}
		}
		const short = otherSitesWaitMax * 3 / 4
		wantTime("a read when all sites answer or refuse", east.open(t, "active", west, refusing), 0, short)
		wantTime("a read at a secondary", west.open(t, "active", east, silent), 0, short)
		wantTime("a stale read", east.open(t, "active", silent).Stale(time.Minute), 0, short)
		table := east.open(t, "active", west, silent)
		wantTime("the first read when a site is silent", table, short, otherSitesWaitMax+short)
		wantTime("the second read", table, 0, short)
		wantUnavailable(t, "asking the other sites", func(ctx context.Context) error {
			_, err := east.open(t, "active", silent).Put(ctx, K("early"), nil)
			return err
		})
	})

	t.Run("after a forced failover", func(t *testing.T) {
		east.kill()
		west.run(t, "", "link", "failover", "--all", "--yes")
		// Both link processes get new addresses, so east never hears that it was replaced.
		west.kill()
		startSites(t, east, west)
		for _, name := range names {
			t.Run(name, func(t *testing.T) {
				oldPrimary, newPrimary := east.open(t, name), west.open(t, name)
				wantSum(t, newPrimary, "n", 2)
				wantValue(t, east.open(t, name, west), "n", "2")
				wantSum(t, east.open(t, name, west), "n", 3)
				wantValue(t, newPrimary, "n", "3")
				wantValue(t, oldPrimary, "n", "1")
			})
		}
	})
}
