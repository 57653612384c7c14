// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
)

// 1,000 watchers of one prefix share ten streams. Each transaction makes 10,000
// events, so that delivery takes the time, not the writes.
const (
	prefixWatchers   = 1000
	watchStreamCount = 10
	prefixPuts       = 10 // in each transaction
	maxTxnsAhead     = 4  // that the watchers have not had yet
)

// prefixEvents counts delivered events. The writer waits for the watchers: a server
// drops events for watchers that fall far behind and reads them from disk later.
func prefixEvents(ctx context.Context, s *session) (measurement, error) {
	all, err := s.openWatchStreams(ctx, watchStreamCount, prefixWatchers, func(int) clientv3.Op {
		return clientv3.OpGet(rangePrefix, clientv3.WithPrefix())
	})
	if err != nil {
		return measurement{}, err
	}
	defer all.close()
	var delivered atomic.Int64
	tokens := make(chan struct{}, maxTxnsAhead+1) // to write one transaction each; never closed
	for range maxTxnsAhead {
		tokens <- struct{}{}
	}
	read := func(stream int, r *recorder) error {
		const eventsPerTxn = prefixPuts * prefixWatchers
		for !r.done() {
			n, err := receiveEvents(all.streams[stream])
			if err != nil {
				return err
			}
			r.count(n)
			total := delivered.Add(int64(n))
			for range total/eventsPerTxn - (total-int64(n))/eventsPerTxn {
				tokens <- struct{}{}
			}
		}
		return nil
	}
	return s.generate(ctx, watchStreamCount+1, func(ctx context.Context, worker int, r *recorder) error {
		if worker < watchStreamCount {
			return read(worker, r)
		}
		err := s.writeTxns(ctx, tokens, r)
		if err != nil {
			all.stop() // wakes the readers: no events will
		}
		return err
	})
}

// writeTxns writes a transaction for each token, and one after the window, whose
// events wake every reader to notice the end.
func (s *session) writeTxns(ctx context.Context, tokens <-chan struct{}, r *recorder) error {
	end := time.After(time.Until(r.to))
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-end:
			return s.writeTxn(ctx)
		case <-tokens:
			if err := s.writeTxn(ctx); err != nil {
				return err
			}
		}
	}
}

func (s *session) writeTxn(ctx context.Context) error {
	var puts []clientv3.Op
	for i := range prefixPuts {
		puts = append(puts, clientv3.OpPut(rangeKey(i), value()))
	}
	_, err := s.clients[0].Txn(ctx).Then(puts...).Commit()
	return err
}

// watchStreams are gRPC streams that many watchers share, like those of a Kubernetes
// API server. They count events without decoding them: for 1,000 watchers decoding
// would cost more CPU time than the server's whole part.
type watchStreams struct {
	streams []grpc.ClientStream
	conns   []*grpc.ClientConn
	stop    context.CancelFunc
}

// openWatchStreams creates n watchers, the i-th for the keys of target(i), and returns
// when the server has created all.
func (s *session) openWatchStreams(ctx context.Context, streams, n int, target func(int) clientv3.Op) (*watchStreams, error) {
	ctx, stop := context.WithCancel(ctx)
	a := &watchStreams{stop: stop}
	for range streams {
		if err := a.open(ctx, s.member); err != nil {
			a.close()
			return nil, err
		}
	}
	group := new(errgroup.Group)
	for i, stream := range a.streams {
		group.Go(func() error {
			for w := i; w < n; w += streams {
				if err := createWatcher(stream, target(w)); err != nil {
					return fmt.Errorf("watcher %d: %w", w, err)
				}
			}
			return nil
		})
	}
	if err := group.Wait(); err != nil {
		a.close()
		return nil, err
	}
	return a, nil
}

func (a *watchStreams) open(ctx context.Context, m *member) error {
	conn, err := m.dial()
	if err != nil {
		return err
	}
	a.conns = append(a.conns, conn)
	both := &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}
	stream, err := conn.NewStream(ctx, both, pb.Watch_Watch_FullMethodName, grpc.ForceCodecV2(summaryCodec{encoding.GetCodecV2("proto")}))
	a.streams = append(a.streams, stream)
	return err
}

func (a *watchStreams) close() {
	a.stop()
	for _, conn := range a.conns {
		_ = conn.Close() // The watches have ended.
	}
}

// createWatcher relies on an idle store: the next response is about this watcher.
func createWatcher(stream grpc.ClientStream, target clientv3.Op) error {
	request := &pb.WatchCreateRequest{Key: target.KeyBytes(), RangeEnd: target.RangeBytes()}
	if err := stream.SendMsg(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: request}}); err != nil {
		return err
	}
	var response responseSummary
	if err := stream.RecvMsg(&response); err != nil {
		return err
	}
	if !response.created || response.canceled {
		return errors.New("the server did not create it")
	}
	return nil
}

// receiveEvents returns the number of events in the next response.
func receiveEvents(stream grpc.ClientStream) (int, error) {
	var t responseSummary
	if err := stream.RecvMsg(&t); err != nil {
		return 0, err
	}
	if t.canceled {
		return 0, errors.New("the server canceled a watcher")
	}
	return t.events, nil
}

// A responseSummary is what the workloads need of a watch response.
type responseSummary struct {
	created, canceled bool
	events            int
}

// summaryCodec decodes a watch response into its summary.
type summaryCodec struct{ encoding.CodecV2 }

func (summaryCodec) Unmarshal(data mem.BufferSlice, into any) error {
	t, ok := into.(*responseSummary)
	if !ok {
		return fmt.Errorf("summaryCodec: cannot decode into %T, want *responseSummary", into)
	}
	whole := data.MaterializeToBuffer(mem.DefaultBufferPool())
	defer whole.Free()
	var err error
	*t, err = summarize(whole.ReadOnlyData())
	return err
}

// summarize reads the top level of a WatchResponse.
func summarize(response []byte) (t responseSummary, err error) {
	for len(response) > 0 {
		number, _, size := protowire.ConsumeField(response)
		if size < 0 {
			return t, protowire.ParseError(size)
		}
		switch number {
		case 3: // created
			t.created = true
		case 4: // canceled
			t.canceled = true
		case 11: // events, one field each
			t.events++
		}
		response = response[size:]
	}
	return t, nil
}
