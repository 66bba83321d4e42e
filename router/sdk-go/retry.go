package undb

import (
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"
)

const backoffMax = 500 * time.Millisecond

// jittered doubles a pause for each round, and draws from the upper half of the result, so that clients spread out.
func jittered(first, longest time.Duration, round int) time.Duration {
	full := min(first<<min(round, 16), longest)
	return full/2 + rand.N(full/2)
}

func backoff(round int) time.Duration { return jittered(2*time.Millisecond, backoffMax, round) }

// attemptTimeout is one second, plus one for each MiB. It doubles twice after attempts that timed out.
func attemptTimeout(bytes, timeouts int) time.Duration {
	return (time.Second + time.Duration(bytes)*time.Second>>20) << min(timeouts, 2)
}

// retryBudget allows one retry for every ten successes, and ten more each second. A client that exceeds it slows down
// instead of failing, so it survives a failover without overloading the cluster.
type retryBudget struct {
	successes atomic.Int64

	mu       sync.Mutex
	tokens   float64
	refilled time.Duration
}

// pace returns the pause before a retry that would otherwise wait for planned.
func (b *retryBudget) pace(planned time.Duration) time.Duration {
	b.mu.Lock()
	defer b.mu.Unlock()
	now := monotonic()
	if b.refilled == 0 {
		b.tokens, b.refilled = 100, now
	}
	b.tokens = min(b.tokens+(now-b.refilled).Seconds()*10+float64(b.successes.Swap(0))/10, 1000)
	b.refilled = now
	if b.tokens < 1 {
		return max(planned, backoffMax)
	}
	b.tokens--
	return planned
}

// circuitBreaker keeps calls away from a store after three failures in a row, for 0.5 to 5 seconds.
type circuitBreaker struct {
	failures  atomic.Int32
	openUntil atomic.Int64
}

func (b *circuitBreaker) isOpen() bool {
	return b.failures.Load() >= 3 && monotonic() < time.Duration(b.openUntil.Load())
}

func (b *circuitBreaker) success() {
	if b.failures.Load() != 0 {
		b.failures.Store(0)
	}
}

func (b *circuitBreaker) failure() {
	// Calls that were running together count as one failure.
	if b.isOpen() {
		return
	}
	if failures := b.failures.Add(1); failures >= 3 {
		b.openUntil.Store(int64(monotonic() + min(500*time.Millisecond<<min(failures-3, 4), 5*time.Second)))
	}
}
