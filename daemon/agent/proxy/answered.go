// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/internal/protofield"
)

// Answered is the newest state that a response has shown to programs. No cached read
// returns an older one, so a program sees its own writes, and all that it has seen
// before. The proxies of a machine share one. The zero value is ready for use, and
// methods may be called concurrently.
type Answered struct {
	mu      sync.Mutex // guards the fields below
	cluster uint64     // of the last response
	newest  respondedState
}

// answeredState includes all changes up to a revision, and all that the cluster had
// committed at a time.
type respondedState struct {
	revision int64
	time     time.Time
}

// NoteUnknown is called after a response whose revision is not known.
func (a *Answered) NoteUnknown() {
	now := time.Now()
	a.mu.Lock()
	defer a.mu.Unlock()
	a.newest.time = now
}

func (a *Answered) note(revision int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.newest.revision = max(a.newest.revision, revision)
}

// noteFrom records the revision in a member's response. The revisions of two clusters cannot
// be compared, so a response of another cluster forgets the earlier ones, as restart does.
func (a *Answered) noteFrom(cluster uint64, revision int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.cluster != cluster && a.cluster != 0 {
		a.newest = respondedState{time: time.Now()}
	}
	a.cluster, a.newest.revision = cluster, max(a.newest.revision, revision)
}

func (a *Answered) state() respondedState {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.newest
}

// restart forgets the revisions, because the cluster has begun a new history. Whatever
// clients were already sent from the new one is committed by now, so the time covers it.
func (a *Answered) restart() {
	now := time.Now()
	a.mu.Lock()
	defer a.mu.Unlock()
	a.newest = respondedState{time: now}
}

// noteResponse is called before a program gets a response of the member.
func (a *Answered) noteResponse(method string, m *message) {
	if beginsWithHeader()[method] {
		if h := headerOf(m.start(maxHeaderBytes)); h != nil {
			a.noteFrom(h.ClusterId, h.Revision)
			return
		}
	}
	a.NoteUnknown()
}

var beginsWithHeader = sync.OnceValue(func() map[string]bool {
	all := map[string]bool{}
	for name, m := range knownMethods() {
		f := m.Output().Fields().ByNumber(headerField)
		all[name] = f != nil && f.Message() != nil && f.Message().FullName() == (*pb.ResponseHeader)(nil).ProtoReflect().Descriptor().FullName()
	}
	return all
})

const (
	headerField = 1
	// maxHeaderBytes is the largest size of a header field: tag, length and four
	// numbers.
	maxHeaderBytes = 2 + 4*11
)

// headerOf returns the header at the start of an encoded response, or nil if there is
// none.
func headerOf(response []byte) *pb.ResponseHeader {
	f, err := protofield.First(response)
	h := new(pb.ResponseHeader)
	if err != nil || f.Number != headerField || f.Type != protowire.BytesType || proto.Unmarshal(f.Bytes, h) != nil {
		return nil
	}
	return h
}
