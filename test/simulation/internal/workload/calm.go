// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"fmt"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

type failure struct {
	call *call
	err  error
}

// FailuresDuring returns the requests that are sent during wait, and fail for another
// reason than what they asked for. It waits for their responses, because one that hangs
// fails only at its deadline.
func (w *Workload) FailuresDuring(wait func()) (all []string) {
	since, inFlight := w.config.Now(), new(sync.WaitGroup)
	w.locked(func() { w.inFlight = inFlight })
	wait()
	w.locked(func() { w.inFlight = nil })
	inFlight.Wait()
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, f := range w.failures {
		if f.call.sent >= since {
			all = append(all, fmt.Sprintf("%v: %v", f.call, f.err))
		}
	}
	return all
}

// track makes FailuresDuring wait until done is called, unless the call may fail.
func (w *Workload) track(k *call) (done func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.inFlight == nil || k.mayFail {
		return func() {}
	}
	w.inFlight.Add(1)
	return w.inFlight.Done
}

// noteBreak records the end of a stream as the failure of a request that was sent when the
// stream last worked for certain.
func (s *watchStream) noteBreak(worked time.Duration, err error) {
	k := s.newCall(pb.Watch_Watch_FullMethodName, new(pb.WatchRequest))
	_, brief := s.ctx.Deadline() // a fast clock reaches it first
	k.sent, k.mayFail = worked, brief
	_ = s.noteError(k, err)
}
