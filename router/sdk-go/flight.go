package undb

import (
	"context"
	"sync"
	"time"
)

// singleFlight lets all callers share one run of a function. The run has a goroutine of its own, so that a caller with a short
// deadline does not cancel it for the others.
type singleFlight struct {
	mu   sync.Mutex
	last *flight
}

type flight struct {
	done  chan struct{}
	err   error
	ended time.Time
}

// start runs work, unless it is running or has ended less than reuse ago.
func (s *singleFlight) start(reuse time.Duration, work func() error) *flight {
	s.mu.Lock()
	defer s.mu.Unlock()
	if f := s.last; f != nil && (f.ended.IsZero() || time.Since(f.ended) < reuse) {
		return f
	}
	f := &flight{done: make(chan struct{})}
	s.last = f
	go func() {
		f.err = work()
		s.mu.Lock()
		f.ended = time.Now()
		s.mu.Unlock()
		close(f.done)
	}()
	return f
}

// wait returns the result of the run, or a retryable error if the context or the deadline ends first.
func (f *flight) wait(ctx context.Context, deadline time.Time, what string) error {
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	select {
	case <-f.done:
		return f.err
	case <-ctx.Done():
		return unavailable("%s does not answer", what)
	}
}
