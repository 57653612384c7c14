// SPDX-License-Identifier: Apache-2.0

package state

import (
	"errors"
	"reflect"
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

func TestMembers_FollowTheCommands(t *testing.T) {
	m := newMachine(t)
	apply := func(command []byte) []byte { return mustApply(t, m, m.AppliedIndex()+1, command)[0] }
	root := Identity{Root: true, Name: "root"}
	one := Member{ID: 1, Name: "one", PeerURLs: []string{"https://one:2380"}, ClientURLs: []string{"https://one:2379", "https://1.2.3.4:2379"}}
	announced := Member{ID: 2, PeerURLs: []string{"https://two:2380"}, Unstarted: true, Learner: true}
	come := Member{ID: 2, Name: "two", PeerURLs: []string{"https://two:2380"}}
	for _, c := range []struct {
		name    string
		command []byte
		want    error
	}{
		{"the first", MemberSetCommand(root, one), nil},
		{"again", MemberSetCommand(root, one), nil},
		{"added", MemberAddCommand(root, announced), nil},
		{"added twice", MemberAddCommand(root, announced), ErrMemberExists},
		{"started", MemberSetCommand(root, come), nil},
		{"a taken name", MemberSetCommand(root, Member{ID: 3, Name: "one"}), ErrMemberName},
		{"a taken URL", MemberSetCommand(root, Member{ID: 3, Name: "three", PeerURLs: one.PeerURLs}), ErrPeerURL},
		{"a second learner", MemberSetCommand(root, Member{ID: 3, Name: "three", Learner: true}), ErrTooManyLearners},
		{"a second learner added", MemberAddCommand(root, Member{ID: 3, Learner: true, Unstarted: true}), ErrTooManyLearners},
		{"the learner again", MemberSetCommand(root, come), nil},
		{"promoted, but unknown", MemberPromoteCommand(root, 3), ErrMemberNotFound},
	} {
		changed := m.MembersChanged()
		if _, err := ParseResult(apply(c.command)); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", c.name, err, c.want)
		}
		select {
		case <-changed:
			if c.want != nil {
				t.Errorf("%s: refused, but notified", c.name)
			}
		default:
			if c.want == nil {
				t.Errorf("%s: not notified", c.name)
			}
		}
	}
	come.Learner = true // it was added as a learner
	if got := m.Members(); !reflect.DeepEqual(got, []Member{one, come}) {
		t.Errorf("members %+v", got)
	}
	apply(MemberPromoteCommand(root, 2))
	apply(MemberSetCommand(root, Member{ID: 2, Name: "two", Learner: true, PeerURLs: come.PeerURLs}))
	if row, known := m.Member(2); !known || row.Learner {
		t.Errorf("a member became a learner again: %+v", row)
	}
	leaving := func() bool { row, _ := m.Member(2); return row.Leaving }
	apply(MemberLeaveCommand(root, 2, true))
	apply(MemberSetCommand(root, come))
	if !leaving() {
		t.Error("a member that is being removed updated itself and stays")
	}
	apply(MemberLeaveCommand(root, 2, false))
	if leaving() {
		t.Error("a cancelled removal continues")
	}
	revision := m.Store().Revision()
	apply(MemberRemoveCommand(root, 2))
	for name, command := range map[string][]byte{
		"is added again": MemberSetCommand(root, come), "is promoted": MemberPromoteCommand(root, 2),
	} {
		if _, err := ParseResult(apply(command)); !errors.Is(err, ErrMemberRemoved) {
			t.Errorf("a removed member %s: %v", name, err)
		}
	}
	if m.Store().Revision() != revision {
		t.Error("a change of members raised the revision")
	}
	again := New(Config{Store: m.Store(), Leases: m.Leases(), Fatal: func(err error) { t.Error(err) }})
	if !reflect.DeepEqual(again.Members(), []Member{one}) || !again.Removed(2) || again.Removed(1) {
		t.Errorf("read again: %+v", again.Members())
	}
}

func TestMembers_LearnersAreLimitedOnlyInOlderFormats(t *testing.T) {
	root := Identity{Root: true}
	for format, want := range map[uint32]error{learnersFormat - 1: ErrTooManyLearners, learnersFormat: nil} {
		results := mustApply(t, newMachine(t), 1,
			MemberSetCommand(root, Member{ID: 1, Learner: true, Format: Format}), FormatCommand(format),
			MemberSetCommand(root, Member{ID: 2, Learner: true, Format: Format}),
			MemberAddCommand(root, Member{ID: 3, Learner: true, Unstarted: true}))
		for _, r := range results[2:] {
			if _, err := ParseResult(r); !errors.Is(err, want) {
				t.Errorf("another learner in format %d: %v, want %v", format, err, want)
			}
		}
	}
}

func TestMembers_ClaimDisplacesOthers(t *testing.T) {
	m := newMachine(t)
	apply := func(command []byte) error {
		_, err := ParseResult(mustApply(t, m, m.AppliedIndex()+1, command)[0])
		return err
	}
	root := Identity{Root: true}
	one := Member{ID: 1, Name: "one", PeerURLs: []string{"a:1"}, ClientURLs: []string{"a:2", "local:2"}, Format: Format}
	two := Member{ID: 2, Name: "two", PeerURLs: []string{"b:1"}, ClientURLs: []string{"b:2", "other:2"}, Format: Format}
	three := Member{ID: 3, Name: "three", PeerURLs: []string{"c:1"}, ClientURLs: []string{"local:2"}, Format: Format}
	if err := errors.Join(apply(MemberSetCommand(root, one)), apply(MemberSetCommand(root, two)), apply(MemberSetCommand(root, three))); err != nil {
		t.Fatal(err)
	}
	moved := one
	moved.PeerURLs, moved.ClientURLs = []string{"b:1"}, []string{"b:2", "local:2"}
	if err := apply(MemberClaimCommand(root, moved)); !errors.Is(err, ErrFormat) {
		t.Errorf("in an older format: %v", err)
	}
	misnamed := moved
	misnamed.Name = three.Name
	if err := errors.Join(apply(FormatCommand(claimFormat)), apply(MemberClaimCommand(root, misnamed))); !errors.Is(err, ErrMemberName) {
		t.Errorf("with a taken name: %v", err)
	}
	if got := m.Members(); !reflect.DeepEqual(got, []Member{one, two, three}) {
		t.Errorf("after refused claims: %+v", got)
	}
	two.PeerURLs, two.ClientURLs = nil, []string{"other:2"}
	if err := apply(MemberClaimCommand(root, moved)); err != nil || !reflect.DeepEqual(m.Members(), []Member{moved, two, three}) {
		t.Errorf("after the claim: %+v, %v", m.Members(), err)
	}
}

// A transient alarm is removed with its member and cannot be raised afterwards:
// the member's last command may be committed after its removal. An alarm that
// somebody else raised stays.
func TestMembers_RemovalClearsTransientAlarms(t *testing.T) {
	m := newMachine(t)
	apply := func(commands ...[]byte) { mustApply(t, m, m.AppliedIndex()+1, commands...) }
	root := Identity{Root: true}
	passing := Alarm{Type: pb.AlarmType_NOSPACE, Member: 2, Transient: true}
	corrupt := Alarm{Type: pb.AlarmType_CORRUPT, Member: 2}
	apply(MemberSetCommand(root, Member{ID: 2, Name: "two"}), AlarmCommand(root, passing, true), AlarmCommand(root, corrupt, true))
	if got := m.Alarms(); len(got) != 2 {
		t.Fatalf("alarms %v", got)
	}
	apply(MemberRemoveCommand(root, 2), AlarmCommand(root, passing, true))
	apply(AlarmCommand(root, passing, true))
	if got := m.Alarms(); !slices.Equal(got, []Alarm{corrupt}) {
		t.Errorf("alarms %v", got)
	}
	raised := passing
	raised.Transient = false
	apply(AlarmCommand(root, raised, true))
	if got := m.Alarms(); !slices.Contains(got, raised) {
		t.Errorf("alarms %v, want the raised one", got)
	}
}

func FuzzMember(f *testing.F) {
	f.Add(encodeMember(Member{Name: "n", PeerURLs: []string{"a", "b"}, Learner: true}))
	f.Add(encodeMember(Member{Name: "n", Format: 3}))
	f.Fuzz(func(t *testing.T, raw []byte) {
		m, err := decodeMember(7, raw)
		if err != nil {
			return
		}
		again, err := decodeMember(7, encodeMember(m))
		if err != nil || !reflect.DeepEqual(m, again) {
			t.Errorf("%+v, then %+v, %v", m, again, err)
		}
	})
}
