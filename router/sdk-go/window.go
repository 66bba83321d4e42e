package undb

import (
	"container/heap"
	"context"
	"sync"
	"time"
)

const (
	windowMin = 4
	// The window grows by one place after this many successes.
	successesPerPlace = 8
	// After this long without a refusal the window doubles with each round trip, and it ends as soon as nobody waits.
	recoveredAfter = 2 * time.Second
	// A store that has refused a write this recently is alive.
	busyFor = 500 * time.Millisecond
	// A refused write keeps its place for this long if the window cannot shrink any further.
	refusedPause = 20 * time.Millisecond
)

// writeWindow limits the small writes that are in flight to one store, while that store is overloaded.
//
// There is no limit until the store refuses a write with store_is_overloaded. The place of a refused write is not filled again,
// so the window shrinks within one round trip to what the store accepts. While callers wait, successes widen it again. Other
// refusals, such as those for one shard or one table, leave it as it is.
//
// The oldest call gets the next place, so a call that was refused does not lose its turn.
type writeWindow struct {
	mu sync.Mutex
	// A limit of 0 means that there is none.
	limit, inFlight, successes int
	refusedAt                  time.Time
	// waiters is not empty only while the window is full.
	waiters windowQueue
}

type windowWaiter struct {
	started time.Time
	granted chan struct{}
	// index is the position in the queue, or -1 once the waiter has left it.
	index int
}

func (w *writeWindow) hasRoom() bool { return w.limit == 0 || w.inFlight < w.limit }

// acquire waits for a place for a call that began at started, at most until the given time.
func (w *writeWindow) acquire(ctx context.Context, closed <-chan struct{}, started, until time.Time) (ok, hasWaited bool) {
	w.mu.Lock()
	if w.hasRoom() {
		w.inFlight++
		w.mu.Unlock()
		return true, false
	}
	waiter := &windowWaiter{started: started, granted: make(chan struct{})}
	heap.Push(&w.waiters, waiter)
	w.mu.Unlock()
	timer := time.NewTimer(time.Until(until))
	defer timer.Stop()
	select {
	case <-waiter.granted:
		return true, true
	case <-timer.C:
	case <-ctx.Done():
	case <-closed:
	}
	w.mu.Lock()
	isQueued := waiter.index >= 0
	if isQueued {
		heap.Remove(&w.waiters, waiter.index)
	}
	w.mu.Unlock()
	if !isQueued {
		w.release(&failure{})
	}
	return false, true
}

// pauseAfterRefusal waits before a refused write gives up a place that would be filled again at once. Otherwise a store that
// refuses everything would be asked as fast as it can answer.
func (w *writeWindow) pauseAfterRefusal(ctx context.Context, deadline time.Time) {
	w.mu.Lock()
	isSmallest := w.inFlight <= windowMin
	w.mu.Unlock()
	if isSmallest {
		sleep(ctx, min(refusedPause, time.Until(deadline)))
	}
}

// release gives a place back after an attempt, which has succeeded if failed is nil. It reports whether the window is full.
func (w *writeWindow) release(failed *failure) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.inFlight--
	switch {
	case failed != nil && failed.refusal.GetStoreIsOverloaded():
		if w.limit == 0 || w.inFlight < w.limit {
			w.limit = max(w.inFlight, windowMin)
		}
		w.refusedAt = time.Now()
	case w.limit == 0:
	case time.Since(w.refusedAt) >= recoveredAfter:
		if w.limit++; len(w.waiters) == 0 {
			w.limit = 0
		}
	case failed == nil && len(w.waiters) > 0:
		if w.successes++; w.successes%successesPerPlace == 0 {
			w.limit++
		}
	}
	for len(w.waiters) > 0 && w.hasRoom() {
		w.inFlight++
		close(heap.Pop(&w.waiters).(*windowWaiter).granted)
	}
	return !w.hasRoom()
}

// isStoreBusy reports whether the store has only just said that it is overloaded.
func (w *writeWindow) isStoreBusy() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.limit > 0 && time.Since(w.refusedAt) < busyFor
}

// windowQueue is a heap with the oldest call on top.
type windowQueue []*windowWaiter

func (q windowQueue) Len() int           { return len(q) }
func (q windowQueue) Less(i, j int) bool { return q[i].started.Before(q[j].started) }

func (q windowQueue) Swap(i, j int) {
	q[i], q[j] = q[j], q[i]
	q[i].index, q[j].index = i, j
}

func (q *windowQueue) Push(value any) {
	waiter := value.(*windowWaiter)
	waiter.index = len(*q)
	*q = append(*q, waiter)
}

func (q *windowQueue) Pop() any {
	last := len(*q) - 1
	waiter := (*q)[last]
	(*q)[last], waiter.index = nil, -1
	*q = (*q)[:last]
	return waiter
}
