// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/membership"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/test/support/testprocess"
	"github.com/cleatd/cleat/test/support/unraced"
)

// startMovable starts three members whose addresses the test will change.
func startMovable(t *testing.T, format uint32) []*testMember {
	t.Helper()
	unraced.Skip(t, "a harmless data race in hraft, see TestMemberUpdate_ChangesTheAddress")
	members := startThreeWith(t, func(o *Options) { o.newestFormat = format })
	for _, m := range members {
		m.awaitStatus(func(*admin.StatusResponse) error { return want(m.member().storage.machine.Format(), format) })
	}
	return members
}

// stopForMove stops members and returns their options.
func stopForMove(t *testing.T, members ...*testMember) []Options {
	t.Helper()
	var options []Options
	for _, m := range members {
		options = append(options, m.restartOptions())
		if err := m.shutdown(); err != nil {
			t.Fatal(err)
		}
	}
	return options
}

// withAddressesOf returns o with the listeners of other.
func withAddressesOf(o, other Options) Options {
	o.Config.ListenPeer, o.Config.ListenClient = other.Config.ListenPeer, other.Config.ListenClient
	return o
}

// awaitRegistered waits until all members have each other's records and addresses.
func awaitRegistered(t *testing.T, members ...*testMember) {
	t.Helper()
	members[0].awaitStatus(func(*admin.StatusResponse) error {
		for _, at := range members {
			for _, m := range members {
				own := m.member().services.members.OwnRecord()
				record, _ := at.member().storage.machine.Member(own.ID)
				s, _ := cluster.FindMember(at.member().consensus.node.Members(), own.ID)
				if !slices.Equal(record.PeerURLs, own.PeerURLs) || !slices.Equal(record.ClientURLs, own.ClientURLs) || s.Address != m.d.process.Listeners.PeerAddress() {
					return fmt.Errorf("%s has %+v at %s, want %+v", at.d.process.Config().Name, record, s.Address, own)
				}
			}
		}
		return nil
	})
}

func TestRegistry_TwoMembersSwapAddresses(t *testing.T) {
	members := startMovable(t, state.Format)
	o := stopForMove(t, members[1:]...)
	two, three := startMember(t, withAddressesOf(o[0], o[1])), startMember(t, withAddressesOf(o[1], o[0]))
	awaitRegistered(t, members[0], two, three)
	stopForMove(t, members[0])
	two.awaitWrite()
}

// The members are upgraded at the same time, and cannot register their format before
// one of them has given up its address.
func TestRegistry_AllMembersRotateAddresses(t *testing.T) {
	o := stopForMove(t, startMovable(t, state.MinFormat-1)...)
	var members []*testMember
	for i := range o {
		members = append(members, startMember(t, withAddressesOf(o[i], o[(i+1)%len(o)])))
	}
	awaitRegistered(t, members...)
	members[0].awaitStatus(func(*admin.StatusResponse) error {
		return want(members[0].member().storage.machine.Format(), state.Format)
	})
}

// Only one member gets the new addresses, by a reload. A member of another cluster is
// at one of them.
func TestRegistry_AllAddressesChange(t *testing.T) {
	o := stopForMove(t, startMovable(t, state.Format)...)
	stranger := startMember(t, advertisedOptions(t, "stranger"))
	join := []string{stranger.d.process.Listeners.PeerAddress()}
	for i := range o {
		o[i].Config.ListenPeer = testprocess.FreeAddress(t)
		join = append(join, o[i].Config.ListenPeer)
	}
	one, two, three := beginReloading(t, o[0]), startMember(t, o[1]), startMember(t, o[2])
	if r := one.reloadWith(func(c *settings.Config) { c.Join = join }); r.Err != nil {
		t.Fatal(r.Err)
	}
	awaitRegistered(t, one.testMember, two, three)
	two.awaitWrite()
	if list := stranger.list(); len(list) != 1 {
		t.Errorf("the other cluster has the members %v", list)
	}
}

func TestRegistry_NewMemberDisplacesOneThatIsDown(t *testing.T) {
	members := startMovable(t, state.Format)
	one, id := members[0], members[2].d.process.Dir.MemberID()
	down := stopForMove(t, members[2])[0]
	one.awaitWrite()
	four := startMember(t, withAddressesOf(advertisedOptions(t, "four"), down))
	four.join(one.invite(&admin.InviteRequest{Learner: true}))
	awaitRegistered(t, one, four)
	if m := one.list()["three"]; !slices.Equal(m.peer, []string{membership.UnknownPeerURL(id)}) || len(m.urls) != 0 {
		t.Errorf("the displaced member is listed as %+v", m)
	}
	three := startMember(t, withAddressesOf(down, advertisedOptions(t, "elsewhere")))
	awaitRegistered(t, one, three, four)
}

// silentNetwork lets a member make no calls, so that it cannot announce itself.
type silentNetwork struct{ raft.Network }

func (silentNetwork) Call(context.Context, uint64, string, []byte) ([]byte, error) {
	return nil, raft.ErrUnreachable
}

func TestMemberUpdate_DisplacesAnotherMemberOnlyWhereThisOneRuns(t *testing.T) {
	members := startMovable(t, state.Format)
	one, four := members[0], startMember(t, advertisedOptions(t, "four"))
	id := four.join(one.invite(&admin.InviteRequest{Learner: true}))
	urls := members[2].d.process.Listeners.PeerURLs()
	o := stopForMove(t, four, members[2])
	one.awaitWrite()
	if _, err := one.client.MemberUpdate(testContext(t), id, urls); !errors.Is(err, rpctypes.ErrPeerURLExist) {
		t.Errorf("before it runs there: %v", err)
	}
	o[0].faults.raft = func(c *raft.Config) { c.Network = silentNetwork{c.Network} }
	four = startMember(t, withAddressesOf(o[0], o[1]))
	if _, err := one.client.MemberUpdate(testContext(t), id, urls); err != nil {
		t.Fatal(err)
	}
	four.awaitStatus(func(*admin.StatusResponse) error {
		if record, _ := four.member().storage.machine.Member(id); !slices.Equal(record.PeerURLs, urls) {
			return fmt.Errorf("it has the record %+v", record)
		}
		return nil
	})
}

// A copy of the member has run for a moment, and has registered its own addresses.
func TestRegistry_MemberRestoresItsRecord(t *testing.T) {
	m := startMember(t, advertisedOptions(t, "one"))
	m.awaitStatus(func(*admin.StatusResponse) error { return want(m.member().storage.machine.Format(), state.Format) })
	record := m.member().services.members.OwnRecord()
	record.PeerURLs, record.ClientURLs = []string{"https://127.0.0.1:1"}, []string{"https://127.0.0.1:2"}
	if _, err := cluster.Committed(m.member().consensus.node.Propose(testContext(t), state.MemberSetCommand(cluster.Root, record))); err != nil {
		t.Fatal(err)
	}
	awaitRegistered(t, m)
}

func TestRegistry_RemovedMemberLeavesRaftsConfiguration(t *testing.T) {
	members := startThreeWith(t, func(*Options) {})
	one, id := members[0], members[2].d.process.Dir.MemberID()
	must(t, members[2].shutdown())
	one.awaitWrite()
	_, err := cluster.Committed(one.member().consensus.node.Propose(testContext(t), state.MemberRemoveCommand(cluster.Root, id)))
	must(t, err)
	one.awaitStatus(func(*admin.StatusResponse) error {
		return want(slices.Contains(one.member().view.get().MemberIDs(), id), false)
	})
}

func TestMemberUpdate_RefusesAnotherSpellingOfATakenURL(t *testing.T) {
	members := startThreeWith(t, func(*Options) {})
	one, id := members[0], members[2].d.process.Dir.MemberID()
	must(t, members[2].shutdown())
	one.awaitWrite()
	taken := []string{"HTTPS://" + members[1].d.process.Listeners.PeerAddress()}
	if _, err := one.client.MemberUpdate(testContext(t), id, taken); !errors.Is(err, rpctypes.ErrPeerURLExist) {
		t.Errorf("got %v, want %v", err, rpctypes.ErrPeerURLExist)
	}
	if record, _ := one.member().storage.machine.Member(id); slices.Equal(record.PeerURLs, taken) {
		t.Errorf("the refused update has changed the record to %v", record.PeerURLs)
	}
}
