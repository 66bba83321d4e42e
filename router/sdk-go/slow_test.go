package undb

import (
	"bytes"
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"undb.io/sdk-go/internal/pb"
)

// slowLine relays connections to a server. It sends 4 KiB at a time, and nothing while it is frozen.
type slowLine struct {
	address        string
	bytesPerSecond int
	isFrozen       atomic.Bool
}

func newSlowLine(t *testing.T, to string, bytesPerSecond int) *slowLine {
	listener, err := net.Listen("tcp", anyPort)
	check(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	line := &slowLine{address: listener.Addr().String(), bytesPerSecond: bytesPerSecond}
	go func() {
		for near, err := listener.Accept(); err == nil; near, err = listener.Accept() {
			if far, err := net.Dial("tcp", to); err == nil {
				go line.pump(near, far)
				go line.pump(far, near)
			}
		}
	}()
	return line
}

func (l *slowLine) pump(from, to net.Conn) {
	defer to.Close()
	buffer := make([]byte, 4<<10)
	for n, err := from.Read(buffer); err == nil; n, err = from.Read(buffer) {
		if !l.isFrozen.Load() {
			_, _ = to.Write(buffer[:n])
			time.Sleep(time.Duration(n) * time.Second / time.Duration(l.bytesPerSecond))
		}
	}
}

// attemptOverSlowLine makes one attempt that transfers a value for two seconds, with a timeout of one.
func attemptOverSlowLine(t *testing.T, isUpload, freezes bool) *failure {
	value := bytes.Repeat([]byte("v"), 256<<10)
	store := &scripted{shards: []*pb.Shard{scriptedShard(1, "", "", 0)}, handle: func(*pb.KvRequest) *pb.KvResponse {
		if isUpload {
			return &pb.KvResponse{}
		}
		return &pb.KvResponse{Result: &pb.KvResponse_Scan{Scan: &pb.ScanResponse{Records: []*pb.Record{{Value: value}}}}}
	}}
	client := store.open(t).live.client
	line := newSlowLine(t, store.address, len(value)/2)
	request, size := &pb.KvRequest{Header: &pb.Header{}}, 0
	if isUpload {
		put := &pb.Mutation{Op: &pb.Mutation_Put{Put: &pb.Put{Value: value}}}
		request.Op, size = &pb.KvRequest_Write{Write: &pb.WriteRequest{Mutations: []*pb.Mutation{put}}}, len(value)
	}
	if freezes {
		time.AfterFunc(time.Second, func() { line.isFrozen.Store(true) })
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	// The context ends first, so only a lack of progress can make the attempt time out.
	_, failed := newSession(client, line.address).call(ctx, request, nil, size, time.Now(), time.Now().Add(time.Hour), time.Second)
	return failed
}

func TestAnAttemptLastsWhileItMakesProgress(t *testing.T) {
	for name, test := range map[string]struct{ isUpload, freezes bool }{
		"a slow response":        {false, false},
		"a slow request":         {true, false},
		"a response that stalls": {false, true},
		"a request that stalls":  {true, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			failed := attemptOverSlowLine(t, test.isUpload, test.freezes)
			if (failed != nil) != test.freezes || (failed != nil && !failed.timedOut) {
				t.Errorf("the attempt ended with: %v", failed)
			}
		})
	}
}

func TestACancelledCallHasItsOwnCode(t *testing.T) {
	table, _ := scriptedTable(t)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := table.Get(ctx, K("a"))
	if coded := (*Error)(nil); !errors.As(err, &coded) || coded.Code != "CANCELLED" || !errors.Is(err, ErrUnavailable) {
		t.Errorf("got %v", err)
	}
}
