package undb

import (
	"context"
	"errors"
	"runtime"
	"testing"
	"time"

	"undb.io/sdk-go/internal/pb"
)

var overloadRefusal = &failure{refusal: &pb.Error{Code: pb.ErrorCode_SERVER_BUSY, StoreIsOverloaded: true}}

// awaitWaiters returns once this many calls wait for the window.
func awaitWaiters(w *writeWindow, count int) {
	for waiting := -1; waiting != count; runtime.Gosched() {
		w.mu.Lock()
		waiting = len(w.waiters)
		w.mu.Unlock()
	}
}

func TestWindowShrinksOnlyForOverloadAndServesTheOldestCall(t *testing.T) {
	w, now := &writeWindow{inFlight: 1000}, time.Now()
	if w.release(&failure{refusal: &pb.Error{Code: pb.ErrorCode_SERVER_BUSY}}) || w.limit != 0 {
		t.Fatalf("a refusal for one shard set a limit of %d", w.limit)
	}
	for range 899 {
		w.release(overloadRefusal)
	}
	if w.limit != 100 {
		t.Fatalf("the store took 100 writes, but the limit is %d", w.limit)
	}
	w.refusedAt = now.Add(time.Hour)
	served := make(chan int)
	for age := range 20 {
		go func() {
			w.acquire(t.Context(), nil, now.Add(-time.Duration(age)), now.Add(time.Hour))
			served <- age
		}()
	}
	awaitWaiters(w, 20)
	for want := 19; want > 20-successesPerPlace; want-- {
		w.release(nil)
		if got := <-served; got != want {
			t.Fatalf("the call of age %d went before that of age %d", got, want)
		}
	}
	if w.release(nil); w.limit != 101 {
		t.Fatalf("after %d successes the limit is %d", successesPerPlace, w.limit)
	}
	w.refusedAt = now.Add(-recoveredAfter)
	for range 7 {
		w.release(nil)
	}
	for range 21 - successesPerPlace {
		<-served
	}
	if w.limit != 0 || w.inFlight != 105 {
		t.Fatalf("after the recovery the limit is %d, with %d in flight", w.limit, w.inFlight)
	}
}

func TestAWriteThatGetsNoPlaceIsNotSentAndNotAmbiguous(t *testing.T) {
	table, store := scriptedTable(t, 0, 0)
	w := &table.live.client.session(1, store.address).window
	w.inFlight = windowMin + 1
	w.release(overloadRefusal)
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if _, err := table.Put(ctx, K("a"), nil); !errors.Is(err, ErrUnavailable) || errors.Is(err, ErrAmbiguous) {
		t.Errorf("a write that was never sent: %v", err)
	}
	go func() {
		awaitWaiters(w, 1)
		w.release(nil)
	}()
	_, err := table.Put(t.Context(), K("b"), nil)
	store.mu.Lock()
	defer store.mu.Unlock()
	if err != nil || len(store.ids) != 1 {
		t.Errorf("the write that got a place: %v, after %d requests", err, len(store.ids))
	}
}
