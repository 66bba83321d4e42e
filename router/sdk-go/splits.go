package undb

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"undb.io/sdk-go/internal/pb"
)

const (
	// Batches wait for a hold until its request is this old, because the data path must not depend on the control plane.
	holdWaitMax    = 3 * time.Second
	holdRetryPause = 200 * time.Millisecond
	// This pause follows a refusal that needs an administrator, such as an unfinished upgrade.
	holdRefusedPause = 5 * time.Second
)

// holdSubject changes when a table is created again or its metadata is restored. It then needs a new hold.
type holdSubject struct {
	tableID     uint64
	incarnation uint32
}

// splitHold is the latest request for a hold on one table.
type splitHold struct {
	mu      sync.Mutex
	subject holdSubject
	// waiting ends when batches should stop waiting for the request.
	waiting context.Context
}

// missingHold reports false if the table needs no hold.
func (l *liveRoute) missingHold() (holdSubject, bool) {
	routes := l.route.Load()
	return holdSubject{routes.TableID, routes.Version.Incarnation}, !routes.HasSplitHold && !l.gone.Load()
}

// holdSplits stops the table's automatic splits, so that keys that share a shard now keep sharing it. If the control plane does
// not answer in time, it returns anyway, and the client keeps asking in the background.
func (l *liveRoute) holdSplits(ctx context.Context, deadline time.Time) {
	subject, isMissing := l.missingHold()
	if !isMissing {
		return
	}
	l.hold.mu.Lock()
	if l.hold.waiting == nil || l.hold.subject != subject {
		waiting, endWait := context.WithTimeout(l.client.ctx, holdWaitMax)
		l.hold.subject, l.hold.waiting = subject, waiting
		go l.requestHold(subject, endWait)
	}
	waiting := l.hold.waiting
	l.hold.mu.Unlock()
	if waiting.Err() == nil {
		ctx, cancel := context.WithTimeout(ctx, time.Until(deadline)/2)
		defer cancel()
		select {
		case <-waiting.Done():
		case <-ctx.Done():
		}
	}
}

func (l *liveRoute) requestHold(subject holdSubject, endWait func()) {
	defer endWait()
	endpoints, hasWarned := l.client.config.Endpoints, false
	for turn := 0; ; turn++ {
		if current, isMissing := l.missingHold(); !isMissing || current != subject {
			return
		}
		err := l.holdAt(endpoints[turn%len(endpoints)], subject.tableID)
		if err == nil || l.client.ctx.Err() != nil {
			return
		}
		if !hasWarned && codeOf(err) != pb.ErrorCode_SPLITTING {
			hasWarned = true
			slog.Warn("undb: cannot hold the table's automatic splits yet", "table", l.name, "error", err)
		}
		pause := holdRetryPause
		// An access process may not have heard of a new table yet.
		if !isRetryable(err) && !errors.Is(err, ErrAmbiguous) && !errors.Is(err, ErrTableNotFound) {
			pause = holdRefusedPause
			endWait()
		}
		if !sleep(l.client.ctx, jittered(pause, pause, 0)) {
			return
		}
	}
}

func (l *liveRoute) holdAt(endpoint string, tableID uint64) error {
	token, err := l.client.config.token()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(l.client.ctx, controlTimeout)
	defer cancel()
	request, answer := &pb.HoldSplitsRequest{TableId: tableID, Table: l.name}, &pb.HoldSplitsResponse{}
	if err = l.client.invoke(ctx, endpoint, "/undb.v1.Splits/Hold", token, request, answer); err == nil && answer.GetError() != nil {
		return fromWire(answer.GetError())
	}
	return err
}
