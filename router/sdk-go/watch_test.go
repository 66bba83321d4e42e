package undb

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"
)

// awaitGauge waits until a gauge of the site's only store has a value.
func (s *devSite) awaitGauge(t *testing.T, name string, want int) {
	t.Helper()
	address, line := s.printedAddress(t, "metrics"), regexp.MustCompile(`(?m)^`+name+`\{.*\} (\d+)$`)
	eventually(t, func(context.Context) error {
		response, err := http.Get("http://" + address + "/metrics")
		check(t, err)
		defer response.Body.Close()
		page, err := io.ReadAll(response.Body)
		check(t, err)
		if found := line.FindSubmatch(page); found == nil || string(found[1]) != fmt.Sprint(want) {
			return fmt.Errorf("%s is not %d: %q", name, want, found)
		}
		return nil
	})
}

func nextValues(ctx context.Context, watcher *Watcher, count int) (values []string, err error) {
	for event, err := range watcher.Events(ctx) {
		if err != nil {
			return values, err
		}
		if values = append(values, string(event.Value)); len(values) == count {
			break
		}
	}
	return values, nil
}

func TestSitesWatchersShareOneCall(t *testing.T) {
	t.Parallel()
	const count, largeWrites = 200, 24
	site := newSite(t)
	site.start(t)
	site.awaitReady(t)
	table := site.create(t, "settings")
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()

	// This watcher is not read until it is several windows behind.
	stalled, err := table.Watch(ctx, WatchOptions{Span: Within("large", "")})
	check(t, err)
	for n := range largeWrites {
		_, err := table.Put(ctx, K("large"), []byte(fmt.Sprint(n, strings.Repeat(" ", 128<<10))))
		check(t, err)
	}

	type worker struct {
		key     string
		watcher *Watcher
		err     error
	}
	var workers []*worker
	for n := range count {
		workers = append(workers, &worker{key: fmt.Sprint("worker/", n)})
	}
	each := func(step func(*worker) error) {
		t.Helper()
		concurrently(workers, func(w *worker) { w.err = step(w) })
		for _, w := range workers {
			check(t, w.err)
		}
	}
	write := func(w *worker) error {
		_, err := table.Put(ctx, K(w.key), []byte(w.key))
		return err
	}
	receive := func(w *worker) error {
		values, err := nextValues(ctx, w.watcher, 1)
		if err == nil && values[0] != w.key {
			return fmt.Errorf("the watcher of %s received %q", w.key, values)
		}
		return err
	}
	each(func(w *worker) (err error) {
		w.watcher, err = table.Watch(ctx, WatchOptions{Span: Within(w.key, "")})
		return err
	})
	each(write)
	each(receive)
	site.awaitGauge(t, "undb_store_change_readers", 1)

	values, err := nextValues(ctx, stalled, largeWrites)
	check(t, err)
	for n, value := range values {
		equal(t, strings.TrimSpace(value), fmt.Sprint(n))
	}
	check(t, stalled.Close())

	// Closed watchers end their subscriptions, and their cursors resume on the same call.
	for _, w := range workers[1:] {
		check(t, w.watcher.Close())
	}
	site.awaitGauge(t, "undb_store_change_subscriptions", 1)
	each(write)
	each(func(w *worker) (err error) {
		if w != workers[0] {
			w.watcher, err = table.Watch(ctx, WatchOptions{Span: Within(w.key, ""), Cursor: w.watcher.Cursor()})
		}
		return err
	})
	each(receive)

	// All watchers move to a new call when theirs breaks.
	calls := &table.live.client.changeCalls
	calls.mu.Lock()
	for _, call := range calls.byStore {
		call.cancel()
	}
	calls.mu.Unlock()
	each(write)
	each(receive)

	each(func(w *worker) error {
		_ = w.watcher.Close()
		for {
			if _, err := w.watcher.Next(ctx); errors.Is(err, ErrClosed) {
				return nil
			} else if err != nil {
				return err
			}
		}
	})
	site.awaitGauge(t, "undb_store_change_readers", 0)
}
