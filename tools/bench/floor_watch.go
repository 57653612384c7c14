// SPDX-License-Identifier: Apache-2.0

package main

import (
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// floorWatchers send the events of puts to watchers of single keys, until the
// watchers' stream ends.
type floorWatchers struct {
	pb.UnimplementedWatchServer

	mu    sync.RWMutex
	byKey map[string][]floorWatcher
}

// floorWatcher is one of the watchers that share a stream.
type floorWatcher struct {
	id     int64
	stream *floorStream
}

type floorStream struct {
	responses chan *pb.WatchResponse
	ended     <-chan struct{}
}

func (s *floorStream) send(r *pb.WatchResponse) {
	select {
	case s.responses <- r:
	case <-s.ended:
	}
}

func (f *floorWatchers) Watch(stream pb.Watch_WatchServer) error {
	s := &floorStream{make(chan *pb.WatchResponse, 100), stream.Context().Done()}
	go func() {
		for id := int64(0); ; {
			request, err := stream.Recv()
			if err != nil {
				return // the stream has ended
			}
			if create := request.GetCreateRequest(); create != nil {
				f.add(string(create.Key), floorWatcher{id, s})
				s.send(&pb.WatchResponse{Header: floorHeader, WatchId: id, Created: true})
				id++
			}
		}
	}()
	for {
		select {
		case r := <-s.responses:
			if err := stream.Send(r); err != nil {
				return err
			}
		case <-s.ended:
			return nil
		}
	}
}

func (f *floorWatchers) add(key string, w floorWatcher) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.byKey == nil {
		f.byKey = map[string][]floorWatcher{}
	}
	f.byKey[key] = append(f.byKey[key], w)
}

func (f *floorWatchers) notify(key, value []byte) {
	f.mu.RLock()
	defer f.mu.RUnlock()
	watchers := f.byKey[string(key)]
	if len(watchers) == 0 {
		return
	}
	events := []*mvccpb.Event{{Type: mvccpb.PUT, Kv: floorRecord(key, value)}}
	for _, w := range watchers {
		w.stream.send(&pb.WatchResponse{Header: floorHeader, WatchId: w.id, Events: events})
	}
}
