package undb

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"undb.io/sdk-go/internal/pb"
)

const (
	// lockRecordPrefix begins the value of a lock's record (docs/develop/locks.md).
	lockRecordPrefix  = "undb-lock/1 "
	defaultLockTTL    = 15 * time.Second
	lockLabelBytesMax = 1024
	// A call that must not wait sends a write with an unknown outcome this often.
	lockAttemptsMax = 3
	// A put without an answer is expected to arrive within this time, or never.
	latePutTime = 10 * time.Second
	// Polling begins with this round of the backoff.
	firstPollRound = 3
)

// LockOptions says how to take a lock.
type LockOptions struct {
	// TTL is how long the lock outlives a holder that has stopped renewing it, from one second to one day. The default is 15 seconds.
	TTL time.Duration
	// Label is a text of up to 1 KiB that other clients see in [LockHolder], such as the holder's address.
	Label string
}

// LockHolder says who holds a lock, or leads an election.
type LockHolder struct {
	// ID is different for every acquisition.
	ID    string
	Label string
}

func (h LockHolder) value() []byte { return []byte(lockRecordPrefix + h.ID + " " + h.Label) }

func lockName(key Key) string {
	if key.Sort == "" {
		return strconv.Quote(key.Hash)
	}
	return fmt.Sprintf("(%q, %q)", key.Hash, key.Sort)
}

func lockLost(key Key) *Error {
	err := newError(pb.ErrorCode_CONFLICT, "the lock %s is no longer held; stop the work that it protects, or acquire it again", lockName(key))
	err.Code, err.cause = "LOCK_LOST", ErrLockLost
	return err
}

// isTransient reports whether the same call may succeed later.
func isTransient(err error) bool { return isRetryable(err) || errors.Is(err, ErrAmbiguous) }

// pausePolling waits for up to half a second, and reports false if the context ended first.
func pausePolling(ctx context.Context, round int) bool {
	return sleep(ctx, backoff(firstPollRound+round))
}

// LockHolder returns who holds the lock with this key, or nil. The read is linearizable and at the primary site.
func (t *Table) LockHolder(ctx context.Context, key Key) (*LockHolder, error) {
	record, err := forTransaction(t).Get(ctx, key)
	if errors.Is(err, ErrNotFound) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	fields, isLock := strings.CutPrefix(string(record.Value), lockRecordPrefix)
	id, label, hasLabel := strings.Cut(fields, " ")
	if !isLock || !hasLabel || record.Kind != 0 {
		return nil, newError(pb.ErrorCode_WRONG_KIND, "the record %s is not a lock; choose another key, or delete the record", lockName(key))
	}
	return &LockHolder{id, label}, nil
}

// Lock waits until it holds the lock with this key, also through outages. Waiters are not served in order.
//
// The context bounds only the wait, not the life of the lock. A call that fails leaves no lock that renews itself.
func (t *Table) Lock(ctx context.Context, key Key, options LockOptions) (*Lock, error) {
	a, err := t.beginAcquisition(key, options)
	if err != nil {
		return nil, err
	}
	defer a.cleanUp()
	last := "no attempt has ended"
	for round := 0; ; round++ {
		lock, err := a.attempt(ctx)
		if lock != nil || (err != nil && !isTransient(err)) {
			return lock, err
		}
		if err == nil {
			last = "another client holds the lock " + lockName(key)
		} else if ctx.Err() == nil {
			last = err.Error()
		}
		if !pausePolling(ctx, round) {
			return nil, expired(ctx.Err(), last)
		}
	}
}

// TryLock takes the lock with this key, or returns [ErrLocked] if another client has it.
func (t *Table) TryLock(ctx context.Context, key Key, options LockOptions) (*Lock, error) {
	a, err := t.beginAcquisition(key, options)
	if err != nil {
		return nil, err
	}
	defer a.cleanUp()
	for attempts := 1; ; attempts++ {
		lock, err := a.attempt(ctx)
		if lock == nil && err == nil {
			return nil, ErrLocked
		}
		if !errors.Is(err, ErrAmbiguous) || attempts == lockAttemptsMax || ctx.Err() != nil {
			return lock, err
		}
	}
}

// acquisition is the state of one call that acquires a lock.
//
// Each of its puts has a value of its own, so a put that arrives late cannot revive an earlier holder.
type acquisition struct {
	LockOptions
	table *Table
	// pinned reads the holder, so that a wait does not continue in a table that is created again.
	pinned *Table
	key    Key
	// The holder ids of all its puts begin with idPrefix.
	idPrefix string
	puts     int
	// mayHaveRecord is set if a put may have left a record that no Lock owns.
	mayHaveRecord bool
	// unanswered has the holder ids of the puts that may still be on their way.
	unanswered []string
}

func (t *Table) beginAcquisition(key Key, options LockOptions) (*acquisition, error) {
	if options.TTL = cmp.Or(options.TTL, defaultLockTTL); options.TTL < time.Second || options.TTL > 24*time.Hour {
		return nil, invalid("the TTL of a lock must be from 1 second to 1 day, not %v", options.TTL)
	}
	if !utf8.ValidString(options.Label) {
		return nil, invalid("the label of a lock must be UTF-8")
	}
	a := &acquisition{LockOptions: options, table: forTransaction(t), pinned: t.pinned(), key: key, idPrefix: rand.Text() + "-"}
	return a, checkSize("bytes of a lock's label", len(options.Label), lockLabelBytesMax)
}

// attempt returns no lock and no error if another client has the lock. After an ambiguous outcome, the next attempt resolves it.
func (a *acquisition) attempt(ctx context.Context) (*Lock, error) {
	// The context of a long wait must not let one attempt take as long.
	ctx, cancel := context.WithTimeout(ctx, a.table.live.client.config.Timeout)
	defer cancel()
	current, err := a.pinned.LockHolder(ctx, a.key)
	if err != nil || (current != nil && !strings.HasPrefix(current.ID, a.idPrefix)) {
		return nil, err
	}
	condition := IfAbsent()
	if current != nil {
		condition = IfValue(current.value())
	}
	a.puts++
	lock := &Lock{table: a.table, key: a.key, holder: LockHolder{a.idPrefix + strconv.Itoa(a.puts), a.Label}, ttl: a.TTL, renewed: time.Now()}
	result, err := a.table.Put(ctx, a.key, lock.holder.value(), TTL(a.TTL), condition)
	if errors.Is(err, ErrAmbiguous) {
		a.unanswered = append(a.unanswered, lock.holder.ID)
	}
	isTaken := errors.Is(err, ErrConditionFailed)
	switch {
	case err == nil && time.Now().Before(lock.deadline()):
		a.mayHaveRecord, lock.token = false, result.Version
		lock.held, lock.end = context.WithCancel(a.table.live.client.ctx)
		go lock.keepRenewing()
		return lock, nil
	case isTaken && !a.mayHaveRecord:
		return nil, nil
	case err == nil || isTaken:
		err = newError(pb.ErrorCode_AMBIGUOUS, "the write of the lock was not confirmed within its TTL")
	}
	a.mayHaveRecord = true
	return nil, err
}

// cleanUp removes the records of the acquisition in the background. If that fails, they expire.
func (a *acquisition) cleanUp() {
	if a.mayHaveRecord {
		go a.removeRecords(a.table.live.client.ctx, time.Now().Add(latePutTime))
	}
}

// removeRecords continues through outages. A read can overtake an unanswered put, so the reads continue until that put has arrived
// or is overdue.
func (a *acquisition) removeRecords(ctx context.Context, overdue time.Time) {
	for round := 0; time.Now().Before(overdue.Add(a.TTL)); round++ {
		isOverdue := !time.Now().Before(overdue)
		current, err := a.table.LockHolder(ctx, a.key)
		if current != nil && strings.HasPrefix(current.ID, a.idPrefix) {
			a.unanswered = slices.DeleteFunc(a.unanswered, func(id string) bool { return id == current.ID })
			_, err = a.table.Delete(ctx, a.key, IfValue(current.value()))
		}
		mayArrive := len(a.unanswered) > 0 && !isOverdue
		isAnswered := err == nil || errors.Is(err, ErrConditionFailed)
		if mustRepeat := isTransient(err) || (isAnswered && mayArrive); !mustRepeat || !pausePolling(ctx, round) {
			return
		}
	}
}

// Lock is a lock that this process has acquired. It renews itself until it is released or lost, or its client is closed. It is safe
// for concurrent use.
//
// A holder can be paused past the TTL at any moment, so protect its writes with [Tx.Fence] or [Lock.Token].
type Lock struct {
	table  *Table
	key    Key
	holder LockHolder
	token  uint64
	ttl    time.Duration
	// held ends when the lock is released or lost.
	held context.Context
	end  context.CancelFunc

	mu sync.Mutex
	// renewed is the time before the last successful write was sent.
	renewed time.Time
	// isReleased is set once a call of Release has succeeded, or has reported the loss.
	isReleased, wasHeldAtRelease bool
	// deletes counts the deletes of all calls of Release.
	deletes atomic.Int64
	// cleanUp starts the background deletes after the first failed call of Release.
	cleanUp sync.Once
}

// Token returns the fencing token, which is greater than that of every earlier holder of this lock.
func (l *Lock) Token() uint64 { return l.token }

// Holder returns this holder as other clients see it.
func (l *Lock) Holder() LockHolder { return l.holder }

// Done returns a channel that is closed when the lock is lost or released.
func (l *Lock) Done() <-chan struct{} { return l.held.Done() }

// IsHeld reports false once the lock may have passed to another client. It sends nothing, and never becomes true again.
func (l *Lock) IsHeld() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.isHeld()
}

func (l *Lock) isHeld() bool { return l.held.Err() == nil && time.Now().Before(l.deadline()) }

// deadline leaves a margin for clock drift.
func (l *Lock) deadline() time.Time { return l.renewed.Add(l.ttl - l.ttl/10) }

// keepRenewing renews the lock three times in each TTL, and ends it when that has failed. Only it changes l.renewed.
func (l *Lock) keepRenewing() {
	defer l.end()
	for sleep(l.held, time.Until(l.renewed.Add(l.ttl/3))) && l.renew() {
	}
}

// renew reports false if the lock is lost. A renewal keeps the record's value, so it never fails a fence.
func (l *Lock) renew() bool {
	ctx, cancel := context.WithDeadline(l.held, l.deadline())
	defer cancel()
	for round := 0; l.IsHeld(); round++ {
		sent := time.Now()
		err := l.table.SetExpiry(ctx, l.key, TTL(l.ttl), IfValue(l.holder.value()))
		if err == nil {
			return l.extend(sent)
		}
		if !isTransient(err) || !pausePolling(ctx, round) {
			break
		}
	}
	return false
}

// extend moves the deadline, unless it has passed.
func (l *Lock) extend(sent time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	isHeld := l.isHeld()
	if isHeld {
		l.renewed = sent
	}
	return isHeld
}

// Release stops the renewals and frees the lock. It returns [ErrLockLost] if the lock was lost before. After any other error, the
// release is repeated in the background while the client is open, and Release can be called again to learn the outcome. After a
// success or [ErrLockLost], further calls do nothing.
func (l *Lock) Release(ctx context.Context) error {
	l.mu.Lock()
	l.wasHeldAtRelease = l.wasHeldAtRelease || l.isHeld()
	wasHeld, wasReleased := l.wasHeldAtRelease, l.isReleased
	l.end()
	l.mu.Unlock()
	if wasReleased {
		return nil
	}
	err := l.deleteRecord(ctx, wasHeld)
	if err == nil || errors.Is(err, ErrLockLost) {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.isReleased = true
	} else {
		l.cleanUp.Do(func() { go l.removeRecord(l.table.live.client.ctx) })
	}
	return err
}

// removeRecord repeats a failed release through outages, until the record is gone or has expired.
func (l *Lock) removeRecord(ctx context.Context) {
	expiry := time.Now().Add(l.ttl)
	for round := 0; pausePolling(ctx, round) && time.Now().Before(expiry); round++ {
		if _, err := l.table.Delete(ctx, l.key, IfValue(l.holder.value())); !isTransient(err) {
			return
		}
	}
}

func (l *Lock) deleteRecord(ctx context.Context, wasHeld bool) error {
	for attempts := 1; ; attempts++ {
		l.deletes.Add(1)
		_, err := l.table.Delete(ctx, l.key, IfValue(l.holder.value()))
		switch isGone := errors.Is(err, ErrConditionFailed); {
		case errors.Is(err, ErrAmbiguous) && attempts < lockAttemptsMax && ctx.Err() == nil:
		case !wasHeld || (isGone && l.deletes.Load() == 1):
			return lockLost(l.key)
		case isGone:
			// Another delete, of this call or of another, may be why the record is gone.
			return nil
		default:
			return err
		}
	}
}

// Fence makes the transaction commit only while the lock is held. Otherwise it fails with [ErrLockLost] and writes nothing. The
// stores decide this at the commit, so it also holds if the process is paused after this call.
func (tx *Tx) Fence(lock *Lock) error {
	isHeld := Check(lock.key, IfValue(lock.holder.value()))
	check, err := isHeld.encode(lock.table.hashed())
	if err != nil {
		return err
	}
	return tx.with(lock.table, func(used *txTable) error {
		used.fences = append(used.fences, check)
		if !lock.IsHeld() {
			return lockLost(lock.key)
		}
		return nil
	})
}
