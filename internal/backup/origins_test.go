// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/internal/state"
)

func TestOrigins_AreRestored(t *testing.T) {
	s := newTestState(t)
	at := time.Now().Add(-time.Hour).Truncate(time.Millisecond)
	s.apply(state.MemberSetCommand(root, state.Member{ID: 1, Name: "one", Format: state.Format}), state.FormatCommand(state.Format), state.TimeCommand(0, at))
	for i, id := range []state.Identity{{Name: "alice"}, {Name: "alice"}, {Name: "bob", Issuer: "CA"}} {
		s.apply(state.PutCommand(id, &pb.PutRequest{Key: []byte("a")}))
		if i < 2 { // the last one has no time yet
			s.apply(state.TimeCommand(0, at.Add(time.Duration(i)*time.Minute)))
		}
	}
	saved := time.Now().Truncate(time.Millisecond)
	again := restored(t, s.save(), 0)
	lookup := again.machine.Origins(time.Time{})
	for revision, want := range map[int64]state.Origin{2: {Time: at, User: "alice"}, 3: {Time: at.Add(time.Minute), User: "alice"}, 4: {User: "bob", Issuer: "CA"}} {
		got, err := lookup.Of(revision)
		if want.Time.IsZero() && !got.Time.Before(saved) && !got.Time.After(time.Now()) {
			want.Time = got.Time
		}
		if err != nil || got != want {
			t.Errorf("revision %d: %+v, %v, want %+v", revision, got, err, want)
		}
	}
}
